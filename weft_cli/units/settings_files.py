"""Edits the environment files and TOML files of units, and keeps the operator's own lines. Sans-IO."""

import json
import re
import tomllib
from collections.abc import Mapping
from contextlib import suppress

# One assignment of an `EnvironmentFile=`, as in systemd.exec(5). Quotes and backslashes can span lines.
_QUOTED = r"""'[^']*'|"(?:[^"\\]|\\.)*\""""
_ASSIGNMENT = re.compile(rf"^[ \t]*(\w+)[ \t]*=[ \t]*({_QUOTED})?((?:[^\\\n]|\\.)*)\n?", re.M | re.S)


def parse_env_file(text: str) -> dict[str, str]:
    return {name: _unquote(quoted, rest) for name, quoted, rest in _ASSIGNMENT.findall(text)}


def with_variables(text: str, variables: Mapping[str, str]) -> str:
    """Sets the variables in an environment file. An empty value removes its variable."""
    old = parse_env_file(text)
    changed = {name: value for name, value in variables.items() if old.get(name, "") != value}
    lines = {name: f"{name}={_quote(value)}\n" for name, value in changed.items() if value}
    text = _ASSIGNMENT.sub(lambda match: lines.pop(match[1], "") if match[1] in changed else match[0], text)
    return _append_lines(text, "".join(lines.values()))


def with_keys(text: str, settings: Mapping[str, object]) -> str:
    """Sets the keys in a TOML file without tables. None removes its key. Raises TOMLDecodeError."""
    old = tomllib.loads(text)
    wanted = {key: setting for key, setting in {**old, **settings}.items() if setting is not None}
    for key in (key for key, setting in settings.items() if old.get(key) != setting):
        line = _toml_line(key, wanted[key]) if key in wanted else ""
        value = rf"\[(?:{_QUOTED}|#[^\n]*+|[^]'\"#])*\]"
        match = re.search(rf"^[ \t]*{key}[ \t]*=[ \t]*(?:{value})?.*\n?", text, re.M)
        text = text[: match.start()] + line + text[match.end() :] if match else _append_lines(text, line)
    with suppress(tomllib.TOMLDecodeError):
        if tomllib.loads(text) == wanted:
            return text
    return "".join(_toml_line(*pair) for pair in wanted.items())  # a rare spelling costs only the comments


def _toml_line(key: str, value: object) -> str:
    """Returns the TOML line `key = value`. TOML's strings, numbers, booleans and lists have JSON's syntax."""
    return f"{key} = {json.dumps(value, ensure_ascii=False)}\n"


def _append_lines(text: str, lines: str) -> str:
    return text.removesuffix("\n") + "\n" + lines if text and lines else text + lines


def _quote(value: str) -> str:
    if re.fullmatch(r"[\w =@:/.\[\]-]+", value):
        return value
    return '"' + re.sub(r'["\\`$]', r"\\\g<0>", value) + '"'


def _unquote(quoted: str, rest: str) -> str:
    inner = re.sub(r'\\\n|\\(["\\`$])', r"\1", quoted[1:-1]) if quoted.startswith('"') else quoted[1:-1]
    return inner + re.sub(r"\\\n|\\(.)", r"\1", rest.strip())
