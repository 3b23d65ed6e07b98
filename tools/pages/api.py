"""Writes the reference of the HTTP API from its OpenAPI document: `make pages`."""

import re
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path

from registry.api.openapi.document import document
from registry.api.routes import ROUTES
from weft.answers import Json

FOLDER = Path(__file__).resolve().parents[2] / "docs" / "reference"
USUAL = ("index", "wait", "stale", "max_stale", "consistent", "dc", "pretty")
"""The parameters that the first page explains."""
EVERYWHERE = ("dc", "pretty")
USUAL_HEADERS = ("X-Consul-Index", "X-Weft-Code", "X-Weft-Facts")
USUAL_ERRORS = ("400", "401", "403", "408", "413", "429", "500")

INTRO = """\
# HTTP API

{about}
`make pages` generates this reference from `GET /v1/openapi.json`, which also has the internal operations,
marked `x-internal`. [Compatibility with Consul](consul-api.md) lists the differences, and
[a tutorial](../tutorials/acl-api.md) manages ACLs with curl.

{chapters}

## Generating a client

The document is OpenAPI 3.0, and needs no token:

    curl -sS http://127.0.0.1:8500/v1/openapi.json > weft.json
    openapi-python-client generate --path weft.json

## Common parameters

Each operation takes `dc` and `pretty`, and names the others that it takes.

{parameters}

## Common errors

Each operation lists only its other statuses.

{errors}

## Codes
{codes}
## Response headers

{headers}
"""


def render() -> dict[Path, str]:
    described = document(ROUTES)
    operations = [
        it | {"line": f"{method.upper()} {path}"}
        for path, methods in described["paths"].items()
        for method, it in methods.items()
        if not it.get("x-internal")
    ]
    pages = {FOLDER / "http-api.md": _first_page(described, operations)}
    for tag in described["tags"]:
        own = [it for it in operations if it["tags"] == [tag["name"]]]
        pages[FOLDER / "api" / f"{tag['name']}.md"] = _Chapter(described, tag).page(own)
    return pages


def _first_page(described: Json, operations: list[Json]) -> str:
    usual = {it["name"]: it["description"] for operation in operations for it in operation["parameters"]}
    headers = {
        name: it for op in operations for name, it in op["responses"]["200"].get("headers", {}).items()
    }
    errors = described["components"]["responses"]
    about, _, codes = described["info"]["description"].partition("\n## Codes\n")
    return INTRO.format(
        about=about,
        codes=codes,
        chapters=_table(
            ("Chapter", "Holds"),
            (
                (f"[{it['x-displayName']}](api/{it['name']}.md)", it["description"].partition("\n")[0])
                for it in described["tags"]
            ),
        ),
        parameters=_table(("Parameter", "Meaning"), ((f"`{it}`", usual[it]) for it in USUAL)),
        errors=_table(
            ("Status", "Meaning"), ((it, errors[f"Error{it}"]["description"]) for it in USUAL_ERRORS)
        ),
        headers=_table(
            ("Header", "Value"), ((f"`{it}`", headers[it]["description"]) for it in sorted(headers))
        ),
    )


class _Chapter:
    def __init__(self, described: Json, tag: Json) -> None:
        self._components, self._tag = described["components"], tag

    def page(self, operations: list[Json]) -> str:
        index = ((f"[{it['summary']}](#{_anchor(it['summary'])})", f"`{it['line']}`") for it in operations)
        parts = [
            f"# HTTP API: {self._tag['x-displayName']}",
            self._tag["description"].strip(),
            "[HTTP API](../http-api.md) has the common parameters and errors. A \\* marks what is required.",
            _table(("Operation", "Request"), index),
            "## Operations",
            *(part for it in operations for part in self._operation(it)),
            "## Objects",
        ]
        for name, schema in sorted(self._components["schemas"].items()):
            if schema.get("x-chapter") == self._tag["name"]:
                parts += (f"### {name}", schema.get("description", ""), self._fields(schema))
        return "\n\n".join(filter(None, parts)) + "\n"

    def _operation(self, operation: Json) -> Iterator[str]:
        yield from (f"### {operation['summary']}", f"    {operation['line']}", operation["description"])
        rows, usual = [], []
        for it in operation["parameters"]:
            if it["name"] not in USUAL:
                name = (
                    f"`{{{it['name']}}}`"
                    if it["in"] == "path"
                    else f"`?{it['name']}`" + " *" * it["required"]
                )
                selectors = ", ".join(f"`{each}`" for each in it.get("x-selectors", ()))
                text = it["description"] + (selectors and f" The selectors are {selectors}.")
                rows.append((name, "flag" if it.get("allowEmptyValue") else self._type(it["schema"]), text))
            elif it["name"] not in EVERYWHERE:
                usual.append(f"`{it['name']}`")
        if body := operation.get("requestBody"):
            rows.append(("Body" + " *" * body["required"], self._content(body), body.get("description", "")))
        for status, it in operation["responses"].items():
            if "$ref" not in it or status not in USUAL_ERRORS:
                response = self._components["responses"][f"Error{status}"] if "$ref" in it else it
                own = ", ".join(
                    f"`{name}`" for name in response.get("headers", ()) if name not in USUAL_HEADERS
                )
                text = response["description"].removeprefix("Success.") + (own and f" Headers: {own}.")
                rows.append((status, self._content(response), text.strip()))
        yield _table(("", "Type", "Meaning"), rows)
        yield f"It also takes {', '.join(usual)}." if usual else ""

    def _content(self, holder: Json) -> str:
        words = {"application/json": "", "text/plain": "text"}
        content = holder.get("content", {}).items()
        return (
            " or ".join(words.get(media, f"`{media}`") or self._type(it["schema"]) for media, it in content)
            or "empty"
        )

    def _fields(self, schema: Json) -> str:
        """Neighbours with the same type and meaning share a row."""
        groups = groupby(self._rows(schema, ""), lambda row: row[1:])
        return _table(
            ("Field", "Type", "Meaning"), ((", ".join(it[0] for it in rows), *key) for key, rows in groups)
        )

    def _rows(self, schema: Json, prefix: str) -> Iterator[tuple[str, str, str]]:
        for name, it in schema.get("properties", {}).items():
            inner, mark = (it["items"], "[].") if "items" in it else (it, ".")
            text = it.get("description") or inner.get("description", "")
            yield f"`{prefix}{name}`" + " *" * (name in schema.get("required", ())), self._type(it), text
            yield from self._rows(inner, prefix + name + mark)

    def _type(self, schema: Json) -> str:
        if schema.get("nullable"):
            return f"{self._type(schema | {'nullable': False})} or null"
        if "$ref" in schema:
            return self._named(schema["$ref"].rpartition("/")[2])
        if choices := schema.get("allOf") or schema.get("anyOf") or schema.get("oneOf"):
            return " or ".join(map(self._type, choices))
        if "enum" in schema:
            return ", ".join(f"`{it}`" for it in schema["enum"])
        if "items" in schema:
            return f"list of {self._type(schema['items'])}"
        if isinstance(values := schema.get("additionalProperties"), dict):
            return f"map of {self._type(values)}"
        formats = {"byte": "base64", "date-time": "time", "go-duration": "duration"}
        return formats.get(schema.get("format", "")) or str(schema.get("type", "any"))

    def _named(self, name: str) -> str:
        schema = self._components["schemas"][name]
        if chapter := schema.get("x-chapter"):
            return f"[{name}]({f'{chapter}.md' * (chapter != self._tag['name'])}#{_anchor(name)})"
        if "enum" in schema and name != "ConfigKind":
            return self._type(schema)
        return f"[{name}](../config-entries.md)"


def _anchor(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def _table(head: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    lines = (f"| {' | '.join(row)} |".replace(" *", " \\*") for row in rows)
    return "\n".join((f"| {' | '.join(head)} |", "|" + "---|" * len(head), *lines))
