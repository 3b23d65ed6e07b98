"""Builds the OpenAPI document from the routes' declarations, and from the types that they name.

`common.yaml` has the chapters' titles, and the texts that all chapters share.
A route adds what follows from its kind: blocking, consistency, `filter`, `peer` and the usual errors.
"""

import re
from collections.abc import Iterable
from importlib.resources import files
from inspect import cleandoc
from types import NoneType
from typing import Any

import yaml

from weft import __version__
from weft.answers import Json
from weft.answers.marks import MAY_BE_EMPTY, unwrap
from weft.kernel.codes import FACTS_HEADER, HEADER

from ..agent import membership
from ..http import parameters
from ..http.operation import Header, Internal, Operation, Rights, Sees, Status, Text
from ..http.parameters import Parameter
from ..http.permission import GuardKind, Label
from ..http.route import Outage, Requires, Route
from . import derived, typed

_LABELS = {Label.NONE: "", Label.NAME: " on `{}`", Label.NODE: " on the node that answers"}
_SECURITY = {
    "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"},
    "bearer": {"type": "http", "scheme": "bearer"},
}


def common_texts() -> Any:
    text = files(__package__).joinpath("common.yaml").read_text("utf-8")
    return yaml.load(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))


def document(routes: tuple[Route, ...]) -> Json:
    common = common_texts()
    chapters = common["chapters"]
    declared: list[tuple[Operation, Route | None]] = [
        (operation, route) for route in routes for operation in route.operations
    ]
    declared.append((membership.REPORT, None))
    paths = dict[str, Json]()
    for operation, route in sorted(declared, key=lambda pair: list(chapters).index(pair[0].chapter)):
        methods = paths.setdefault(operation.path, {})
        assert operation.method.lower() not in methods, f"{operation.path} is described twice"
        methods[operation.method.lower()] = _build_operation(operation, route, common)
    schemas = _schemas([operation for operation, _ in declared], chapters)
    return {
        "openapi": "3.0.3",
        "info": {
            "title": "Weft",
            "version": __version__,
            "description": f"{common['about']}\n{common['codes']}",
        },
        "tags": [
            {"name": tag, "x-displayName": chapter["title"], "description": chapter["about"]}
            for tag, chapter in chapters.items()
        ],
        "paths": paths,
        "components": {
            "securitySchemes": _SECURITY,
            "responses": {
                f"Error{status}": {"description": text, "content": typed.content_of(Text)}
                | {"headers": _headers((HEADER, FACTS_HEADER), common)}
                for status, text in common["errors"].items()
            },
            "schemas": schemas,
        },
    }


def _schemas(operations: list[Operation], chapters: Iterable[str]) -> dict[str, Json]:
    """Describes the types of `weft.answers`, and all that the operations name."""
    homes = {kind: tag for tag in chapters for kind in typed.answer_types(tag)}
    sent = set[str]()
    for operation in operations:
        sent.update(map(typed.name_of, typed.named_types(operation.body)))
        for hint in (operation.body, *(status.answer for status in operation.all(Status))):
            for kind in typed.named_types(hint):
                homes.setdefault(kind, operation.chapter)
    schemas = derived.schemas()
    for kind in sorted(homes, key=lambda kind: kind.__name__ != typed.name_of(kind)):
        name = typed.name_of(kind)
        earlier = schemas.get(name, {})
        schema = typed.extend(kind, typed.object_of(kind, is_sent=name in sent), schemas)
        lost = earlier.get("properties", {}).keys() - schema["properties"].keys()
        is_extension = name != kind.__name__ and not lost
        assert not earlier or is_extension, f"two schemas are named {name}: rename one"
        schemas[name] = earlier | schema | {"x-chapter": earlier.get("x-chapter", homes[kind])}
    return schemas


def _build_operation(operation: Operation, route: Route | None, common: Json) -> Json:
    path = operation.path
    summary, *paragraphs = (part.replace("\n", " ") for part in cleandoc(operation.text).split("\n\n"))
    rights = _describe_permissions(operation, route)
    taken = {parameter.name: parameter for parameter in operation.all(Parameter)}
    for parameter in _implied_parameters(route):
        taken.setdefault(parameter.name, parameter)
    in_path = [taken.pop(name) for name in re.findall("{(.*?)}", path)]
    shown: Json = {
        "operationId": re.sub("[{}]", "", operation.method.lower() + path.replace("/", "_")),
        "tags": [operation.chapter],
        "summary": summary.removesuffix("."),
        "description": "\n\n".join(filter(None, (*paragraphs, rights and f"Rights: {rights}"))),
        "x-rights": rights,
        "parameters": [_parameter(parameter, "path") for parameter in in_path]
        + [_parameter(parameter, "query") for parameter in taken.values()],
        "responses": _build_responses(operation, route, common),
    }
    if route and route.filters:
        selectors = {"x-selectors": list(derived.filter_selectors(route.filters))}
        shown["parameters"].append(_parameter(parameters.FILTER, "query") | selectors)
    if route and route.guard.kind is not GuardKind.OPEN:
        shown["security"] = [{name: []} for name in _SECURITY]
    if body := operation.body:
        shown["requestBody"] = {
            "required": MAY_BE_EMPTY not in unwrap(body)[1],
            "content": typed.content_of(body),
        }
        if text := typed.description_of(body):
            shown["requestBody"]["description"] = text
    return shown | ({"x-internal": True} if operation.all(Internal) else {})


def _describe_permissions(operation: Operation, route: Route | None) -> str:
    """Returns the text that documents an operation's ACL permissions, or "" if nothing states them."""
    needs = [rights.text for rights in operation.all(Rights)]
    sees = "".join(f" The token sees {sees.text}." for sees in operation.all(Sees))
    if route and (guard := route.guard).kind is GuardKind.BEFORE:
        label = _LABELS[guard.label].format(operation.path.rpartition("{")[2].rstrip("}"))
        needs.insert(0, f"`{guard.resource}:{guard.access.word}`{label}")
    text = ", and ".join(needs)
    if not text and route and (route.guard.kind is GuardKind.OPEN or sees):
        text = "none"
    return text and f"{text}.{sees}"


def _implied_parameters(route: Route | None) -> list[Parameter[Any]]:
    if route is None:
        return []
    implied: list[Parameter[Any]] = [parameters.PEER] if route.peer_scope else []
    if route.needs is Requires.STATE:
        implied += (parameters.INDEX, parameters.WAIT, parameters.STALE, parameters.MAX_STALE)
        implied.append(parameters.CONSISTENT)
    elif route.outage is Outage.STALE:
        implied += (parameters.STALE, parameters.MAX_STALE)
    elif route.at_leader and route.method == "GET":
        implied.append(parameters.STALE)
    return [*implied, parameters.DC, parameters.PRETTY]


def _parameter(parameter: Parameter[Any], place: str) -> Json:
    """A flag becomes a string, because a client that sent `recurse=false` for a boolean would turn it on."""
    shown = {"name": parameter.name, "in": place, "required": parameter.is_needed or place == "path"}
    if parameter.hint is None:
        text = f"{parameter.about} Any value turns it on."
        return shown | {"description": text, "schema": typed.schema_of(str), "allowEmptyValue": True}
    return shown | {"description": parameter.about, "schema": typed.schema_of(parameter.hint)}


def _build_responses(operation: Operation, route: Route | None, common: Json) -> Json:
    errors = [400, 403, 429, 500, *([401] if "/acl/" in operation.path else [])]
    if route and route.method != "GET":
        errors += (408, 413)
    headers = [header.name for header in operation.all(Header)]
    if route and (route.needs is Requires.STATE or route.has_query_meta):
        headers += ("X-Consul-Index", *(["X-Weft-Peer-Age"] if route.peer_scope else []))
    answers = dict.fromkeys(errors, Text) | {status.code: status.answer for status in operation.all(Status)}
    responses: Json = {
        str(code): {"$ref": f"#/components/responses/Error{code}"}
        if code > 200 and answers[code] == Text
        else _response(answers[code])
        for code in sorted(answers)
    }
    if headers and "200" in responses:
        responses["200"]["headers"] = _headers(headers, common)
    return responses


def _headers(names: Iterable[str], common: Json) -> Json:
    return {name: {"description": common["headers"][name], "schema": typed.schema_of(str)} for name in names}


def _response(answer: Any) -> Json:
    content = {} if unwrap(answer)[0] in (None, NoneType) else {"content": typed.content_of(answer)}
    return {"description": typed.description_of(answer) or "Success.", **content}
