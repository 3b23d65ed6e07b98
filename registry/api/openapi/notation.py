"""Turns the short types of `Schema` marks and of config entries into the schemas of OpenAPI 3.0.

A type is one word, and the text after it is its description: `Link[]|null The token's policies.`

    string, int, bool, ...   see `_PLAIN`            Token          a named schema
    X[]                      a list                  map<X>         an object with any keys
    enum(a,b)                one of these strings    X|Y, X|null    either
"""

import re

from weft.answers import Json

SCHEMAS = "#/components/schemas/"
_PLAIN: dict[str, Json] = {
    "any": {},
    "base64": {"type": "string", "format": "byte"},
    "bool": {"type": "boolean"},
    "duration": {"type": "string", "format": "go-duration", "example": "30s"},
    "int": {"type": "integer", "format": "int64"},
    "number": {"type": "number", "format": "double"},
    "object": {"type": "object", "additionalProperties": True},
    "string": {"type": "string"},
    "time": {"type": "string", "format": "date-time"},
    "uint64": {"type": "integer", "format": "uint64", "minimum": 0},
}


def parse_type(line: str) -> Json:
    word, _, text = line.partition(" ")
    choices = [_parse_single_type(choice) for choice in word.split("|") if choice != "null"]
    schema = choices[0] if len(choices) == 1 else {"anyOf": choices}
    more: Json = {"description": text} if text else {}
    if text.startswith("Read-only"):
        more["readOnly"] = True
    if "null" in word.split("|"):
        more["nullable"] = True
    return ({"allOf": [schema]} if more and "$ref" in schema else schema) | more  # a $ref has no siblings


def _parse_single_type(word: str) -> Json:
    if word.endswith("[]"):
        return {"type": "array", "items": _parse_single_type(word[:-2])}
    if found := re.fullmatch("map<(.+)>", word):
        return {"type": "object", "additionalProperties": _parse_single_type(found[1])}
    if found := re.fullmatch(r"enum\((.+)\)", word):
        return {"type": "string", "enum": found[1].split(",")}
    return _PLAIN.get(word, {"$ref": SCHEMAS + word})


def object_schema(properties: Json, required: list[str], about: str) -> Json:
    """Returns the OpenAPI schema of an object, with the description `about`.

    It allows additional properties, so that a generated client accepts the fields of a later version.
    """
    optional = {"description": about, "required": list(dict.fromkeys(required))}
    return {
        "type": "object",
        **{key: value for key, value in optional.items() if value},
        "properties": properties,
    }
