"""Decodes all text that users supply in files, variables and arguments. Sans-IO.

Editors and shells differ in encodings and line ends. All variants give the same result here. `label` names
the source in messages, and every function raises ConfigError.
"""

import base64
import re
from json import JSONDecodeError
from typing import Any

import orjson
import webencodings

from .errors import ConfigError

BOM = "\ufeff"
_NUMBER = re.compile(r"(0|[1-9][0-9]{0,14})(\.[0-9]{1,15})?")
_TOKEN = re.compile(r"[!-~]+")  # safe in an HTTP header
YAML_SUFFIXES = (".yaml", ".yml")
YAML_ADVICE = "is YAML; write it in HCL or JSON, or translate another mesh's resources with `weft migrate`"


def decode(data: bytes, label: str, *, is_secret: bool = False, errors: str = "strict") -> str:
    """Decodes UTF-8, or UTF-16 with a byte order mark. The text has no mark, and its lines end in LF.

    `errors="replace"` is for a reader that looks only at parts in ASCII.
    """
    if b"\0" in data[:2] or data[2:4] == b"\0\0":
        raise ConfigError(
            f"{label}: has NUL bytes (UTF-32, or UTF-16 without a BOM?); save the file as UTF-8"
        )
    try:
        text, _ = webencodings.decode(data, webencodings.UTF8, errors)
    except UnicodeDecodeError as error:
        line = normalize_newlines(error.object[: error.start].decode(error.encoding)).count("\n") + 1
        culprit = "a byte" if is_secret else f"the byte 0x{error.object[error.start]:02x}"
        raise ConfigError(
            f"{label}: line {line}: {culprit} is not {error.encoding.upper()}; save the file as UTF-8"
        ) from None
    return normalize_newlines(text).lstrip(BOM)


def normalize_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


def trim(text: str) -> str:
    return text.strip().lstrip(BOM).strip()


def parse_token_text(text: str, label: str) -> str:
    """Returns the trimmed token, which may be empty. No error message shows it."""
    token = trim(text)
    if token and not _TOKEN.fullmatch(token):
        raise ConfigError(f"{label}: must contain one token, without spaces, extra lines or non-ASCII text")
    return token


def as_number(value: Any) -> Any:
    """Converts `80.0` and `"80"`, as scripts and templates write them, to 80. Other values stay unchanged."""
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        value = float(value)
    return int(value) if isinstance(value, float) and value.is_integer() and abs(value) < 2**53 else value


def decode_base64(text: str, label: str) -> bytes:
    """Decodes base64. Skips line breaks and indentation, because `base64` and `openssl` wrap their output."""
    try:
        return base64.b64decode("".join(map(str.strip, text.splitlines())), validate=True)
    except ValueError:
        raise ConfigError(f"{label} must be base64") from None


def parse_json(text: str, label: str) -> Any:
    """Parses JSON. Error messages never quote the text, which may hold a secret."""
    try:
        return orjson.loads(text)
    except orjson.JSONDecodeError as error:
        raise ConfigError(f"{label} {describe_json_error(error)}") from None


def describe_json_error(error: JSONDecodeError) -> str:
    """The parsers name neither comments nor trailing commas, which HCL allows and JSON does not."""
    reason = error.msg
    if error.doc.startswith(("//", "/*", "#"), error.pos):
        reason = "JSON has no comments; remove this one"
    elif error.doc.startswith(("}", "]"), error.pos) and error.doc[: error.pos].rstrip().endswith(","):
        reason = "JSON has no comma after the last item; remove it"
    return f"is not valid JSON: line {error.lineno}, column {error.colno}: {reason}"


def body_as_utf8(body: bytes) -> bytes:
    """Converts a JSON request body to UTF-8. `curl --data-binary @FILE` sends the file's own encoding."""
    return decode(body, "the body", is_secret=True).encode()
