"""A pytest plugin that holds each answer of the HTTP API in this process against the OpenAPI document.

A test fails if it meets a status, media type, header, parameter or field that the document lacks, or a value
of another type. The bodies of successful requests are checked too. Streams are checked up to their body.
"""

import re
import sys
from collections.abc import Generator, Iterator
from contextvars import ContextVar
from functools import cache
from typing import Any
from unittest.mock import patch

import jsonschema_rs
import orjson
import pytest

JSON = "application/json"
REVIEWED = {JSON: {"schema": {"$ref": "#/components/schemas/Reviewed"}}}
ANYWHERE = {"token", "ns", "partition", "peer", "sameness-group", "agent-node", "cached", "note", "seperator"}
"""Parameters that the server reads on any route, and a misspelling that Consul takes."""
IGNORED = {
    "validdatacenters",  # a generated client would send it empty
    *("namespace", "partition", "createindex", "modifyindex", "hash", "token", "writerequest", "datacenter"),
    *("defaultaddr", "defaultport", "legacy", "templateid", "namespacerules", "sessionname", "locality"),
    *("intervalduration", "timeoutduration", "deregistercriticalserviceafterduration", "centrallyconfigured"),
}
"""Fields that Consul's clients send with many bodies, and that have no effect."""

validated: set[str] = set()
"""The operations that have had a successful answer."""
faults: dict[str, None] = {}
_read: ContextVar[set[str]] = ContextVar("parameters")


@cache
def described() -> dict[str, Any]:
    from registry.api.openapi.document import document
    from registry.api.routes import ROUTES

    return document(ROUTES)


@cache
def operations() -> dict[str, dict[str, Any]]:
    paths = described()["paths"]
    return {f"{method.upper()} {path}": it for path in paths for method, it in paths[path].items()}


@cache
def _patterns(method: str, route: str) -> list[tuple[re.Pattern[str], str]]:
    """One route may serve several paths of the document. The longest comes first."""
    start = method + " " + re.sub(":(.*)", r"{\1}", route)
    keys = [it for it in operations() if it == start or (":" in route and it.startswith(start + "/"))]
    return [(re.compile(re.sub("{.*?}", ".+", it), re.S), it) for it in sorted(keys, key=len, reverse=True)]


def operation_of(method: str, route: str, path: str) -> str:
    """Returns a key of `operations`, or "" if the route is not described."""
    key = ""
    for pattern, key in _patterns(method, route):
        if pattern.fullmatch(f"{method} {path}"):
            return key
    return key


def _strict(schema: Any, is_request: bool) -> Any:
    """Turns a schema of OpenAPI 3.0 into a JSON Schema whose objects are closed."""
    if not isinstance(schema, dict):
        return schema
    strict, name = dict(schema), _canonical if is_request else str
    for key in schema.keys() & {"items", "additionalProperties"}:
        strict[key] = _strict(schema[key], is_request)
    for key in schema.keys() & {"allOf", "anyOf", "oneOf"}:
        strict["anyOf"] = [_strict(it, is_request) for it in strict.pop(key)]
    if "properties" in schema:
        fields = {name(key): _strict(it, is_request) for key, it in schema["properties"].items()}
        strict["properties"] = dict.fromkeys(IGNORED if is_request else (), True) | fields
        strict |= {"additionalProperties": False, "required": list(map(name, schema.get("required", ())))}
    if "discriminator" in schema:  # an error then names the field, and not all kinds
        kinds = schema["discriminator"]["mapping"]
        cases = [{"if": {"properties": {"Kind": {"const": it}}}, "then": {"$ref": kinds[it]}} for it in kinds]
        known = {"type": "object", "properties": {"Kind": {"enum": list(kinds)}}, "allOf": cases}
        return is_request or known  # the schema of a request comes from the very fields that parse it
    if is_request and schema.get("format") == "go-duration":
        strict["type"] = ["string", "number"]
    is_nullable = is_request or schema.get("nullable")
    return {"if": {"type": "null"}, "else": strict} if is_nullable else strict


def _canonical(key: str) -> str:
    return key.lower().replace("_", "")


def _respelt(value: Any) -> Any:
    """The API takes keys in any spelling, and ignores an unknown key whose value is empty."""
    if isinstance(value, dict):
        return {_canonical(key): _respelt(it) for key, it in value.items() if it not in (None, "")}
    return list(map(_respelt, value)) if isinstance(value, list) else value


@cache
def _validator(schema: bytes, is_request: bool) -> Any:
    """Takes only the schemas that it needs, because compiling is most of the cost."""
    needed, waiting = {}, [top := _strict(orjson.loads(schema), is_request)]
    while waiting:
        for name in set(re.findall(r"#/components/schemas/(\w+)", str(waiting.pop()))) - needed.keys():
            needed[name] = _strict(described()["components"]["schemas"][name], is_request)
            waiting.append(needed[name])
    root = {"allOf": [top], "components": {"schemas": needed}}
    return jsonschema_rs.Draft202012Validator(root, validate_formats=not is_request)


def _mismatches(content: dict[str, Any], value: Any, is_request: bool) -> Iterator[str]:
    validator = _validator(orjson.dumps(content[JSON]["schema"]), is_request)
    for error in () if validator.is_valid(value) else validator.iter_errors(value):
        while context := getattr(error.kind, "context", None):  # the choice that fits best
            error = max((it for errors in context for it in errors), key=lambda it: len(it.instance_path))
        where = "".join("[]" if isinstance(it, int) else f".{it}" for it in error.instance_path)
        yield f"{'request' if is_request else 'answer'}{where}: {error.message[-200:]}"


def faults_of_answer(key: str, status: int, media: str, body: bytes | None) -> Iterator[str]:
    """`body` is None for a stream."""
    if (response := operations()[key]["responses"].get(str(status))) is None:
        yield f"the status {status} is not described"
        return
    if "$ref" in response:
        response = described()["components"]["responses"][response["$ref"].rpartition("/")[2]]
    content, media = response.get("content", {}), media.partition(";")[0]
    if media not in content and (content or body):
        yield f"the status {status} has no {media}"
    elif media == JSON and body is not None:
        yield from _mismatches(content, orjson.loads(body), False)


def faults_of_request(key: str, parameters: set[str], body: bytes) -> Iterator[str]:
    operation = operations()[key]
    for name in parameters - ANYWHERE - {it["name"] for it in operation["parameters"]}:
        yield f"the parameter {name} is not described"
    content = operation.get("requestBody", {}).get("content", {})
    if JSON in content and body:
        try:
            value = orjson.loads(body)
        except orjson.JSONDecodeError:  # gzip, or another encoding than UTF-8
            return
        yield from _mismatches(content, _respelt(value), True)


def _judge(request: Any, route: str, reply: Any, read: set[str], body: bytes) -> None:
    key = operation_of(request.method, route, request.path)
    if not key or operations()[key].get("x-internal"):  # test_openapi.py finds a route that is missing
        return
    is_stream = reply.stream or reply.file
    if reply.status == 200 and "effect" in read & request.rel_url.query.keys():
        found = list(_mismatches(REVIEWED, orjson.loads(reply.body), False))
    else:
        found = list(
            faults_of_answer(key, reply.status, reply.content_type, None if is_stream else reply.body)
        )
    if reply.status == 200:
        validated.add(key)
        found += faults_of_request(key, read & request.rel_url.query.keys(), body)
        own = {it for it in reply.headers if it.startswith("X-Weft-")}
        own -= operations()[key]["responses"].get("200", {}).get("headers", {}).keys()
        found += (f"the header {it} is not described" for it in own)
    for it in found:
        faults[f"{key}: {it}"] = None


def pytest_collection_finish() -> None:
    """A run without the registry's tests does not import it."""
    if (server := sys.modules.get("registry.api.server")) is None:
        return
    operations()  # now, because it would stall a test's event loop
    served, read_body, bodies = server.Api._dispatch, server.read_body, ContextVar[list[bytes]]("bodies")

    class Query(server.Query):
        """Notes which parameters the handler reads."""

    def noting(method: Any) -> Any:
        return lambda self, name: _read.get(set()).add(name) or method(self, name)

    for it in ("flag", "text", "all", "boolean", "unsigned"):
        setattr(Query, it, noting(getattr(server.Query, it)))

    parameter = sys.modules["registry.api.http.parameters"].Parameter
    read_declared = parameter.of
    parameter.of = lambda self, query: _read.get(set()).add(self.name) or read_declared(self, query)

    async def noting_body(*arguments: Any, **more: Any) -> bytes:
        bodies.get([]).append(body := await read_body(*arguments, **more))
        return body

    async def judged(self: Any, request: Any, browser: Any, context: Any) -> Any:
        _read.set(read := set())
        bodies.set(body := [b""])
        reply = await served(self, request, browser, context)
        if context.route:
            _judge(request, context.route.path, reply, read, body.pop())
        return reply

    patch.multiple(server, Query=Query, read_body=noting_body).start()
    patch.object(server.Api, "_dispatch", judged).start()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    try:
        result = yield
        if faults:
            pytest.fail("\n".join(("The API differs from its description in:", *faults)), pytrace=False)
        return result
    finally:
        faults.clear()
