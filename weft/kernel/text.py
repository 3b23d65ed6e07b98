"""Sans-IO. Decodes all text that users supply in files, variables and arguments.

Editors and shells differ in encodings and line ends. All variants give the same result here. `label` names
the source in messages, and every function raises ConfigError.
"""

import base64
import codecs
import re
from typing import Any

import orjson

from .errors import ConfigError

BOM = "\ufeff"
_MARKS = (  # byte order marks; UTF-32 comes first, because its mark begins with UTF-16's
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "UTF-32"),
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "UTF-16"),
)
_NUMBER = re.compile(r"(0|[1-9][0-9]{0,14})(\.[0-9]{1,15})?")
_TOKEN = re.compile(r"[!-~]+")  # safe in an HTTP header
YAML_SUFFIXES = (".yaml", ".yml")
_FIRST_LINE = re.compile(r"^ *[^#\s].*", re.MULTILINE)  # that is not empty or a comment
_YAML_LINE = re.compile(r"(---|%YAML|(- +)?[\w.-]+:)(\s|$)")
_HCL_LINE = re.compile(r"^(\w+ *=|\w.*[{\[]$)", re.MULTILINE)  # HCL may also begin with `key: "value"`
_TRANSLATORS = {".istio.io/": "istio", "appmesh.k8s.aws/": "appmesh"}  # by a part of `apiVersion`


def detect_encoding(data: bytes) -> str:
    """UTF-8, unless a byte order mark names another encoding."""
    return next((name for marks, name in _MARKS if data.startswith(marks)), "UTF-8")


def decode(data: bytes, label: str, *, is_secret: bool = False) -> str:
    """The text of a file, without a byte order mark and with LF at the end of lines."""
    encoding = detect_encoding(data)
    try:
        text = normalize_newlines(data.decode(encoding)).lstrip(BOM)
    except UnicodeDecodeError as error:
        line = normalize_newlines(data[: error.start].decode(encoding, "replace")).count("\n") + 1
        culprit = "a byte" if is_secret else f"the byte 0x{data[error.start]:02x}"
        raise ConfigError(
            f"{label}: line {line}: {culprit} is not {encoding}; save the file as UTF-8"
        ) from None
    if "\0" in text[:2]:
        raise ConfigError(f"{label}: line 1: has NUL bytes (UTF-16 without a BOM?); save the file as UTF-8")
    return text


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
        invalid = f"is not valid JSON: {describe_json_error(text, error.pos, error.msg)}"
        raise ConfigError(f"{label} {describe_yaml(text, 'JSON') or invalid}") from None


def describe_yaml(text: str, formats: str) -> str:
    """Says what to do about a text that failed to parse as one of `formats`. Is empty unless it is YAML."""
    first = _FIRST_LINE.search(text)
    if not (first and _YAML_LINE.match(first[0].lstrip())):
        return ""
    for group, translator in _TRANSLATORS.items():
        if group in text:
            return f"looks like YAML; translate it with `weft migrate {translator}`"
    return "" if _HCL_LINE.search(text) else f"looks like YAML; write it in {formats}"


def describe_json_error(text: str, at: int, reason: str) -> str:
    if text.startswith(("//", "/*", "#"), at):
        reason = "JSON has no comments; remove this one"
    elif text.startswith(("}", "]"), at) and text[:at].rstrip().endswith(","):
        reason = "JSON has no comma after the last item; remove it"
    return f"{format_position(text, at)}: {reason}"


def format_position(text: str, at: int) -> str:
    line = text.count("\n", 0, at) + 1
    column = at - text.rfind("\n", 0, at)
    return f"line {line}, column {column}"


def body_as_utf8(body: bytes) -> bytes:
    """Converts a JSON request body to UTF-8. `curl --data-binary @FILE` sends the file's own encoding."""
    is_marked = body[:1] in (b"\xef", b"\xfe", b"\xff")  # a byte order mark; JSON never begins with these
    return decode(body, "the body", is_secret=True).encode() if is_marked else body
