"""Conversions of config entries in the HTTP API. The catalog skips them, so old commands replay unchanged."""

from collections.abc import Callable
from typing import Any

from weft.formats.json_fields import canonical_key
from weft.formats.regex import pattern_budget
from weft.kernel.durations import InvalidDuration, check_unitless, parse_duration_ns
from weft.kernel.text import as_number, body_as_utf8

from .entry import Entry
from .errors import InvalidEntry
from .kinds import entry_from_json, kind_and_name, read_json
from .schema import fields_of

NANOSECONDS = {
    "CookieConfig": ("TTL",),
    "PassiveHealthCheck": ("Interval", "BaseEjectionTime"),
    "Remote": ("CacheDuration",),
    "RetryPolicyBackOff": ("BaseInterval", "MaxInterval"),
    "TimeoutFilter": ("RequestTimeout", "IdleTimeout"),
}
"""The duration fields of each object that Consul's Go client decodes as nanoseconds."""
_ROUTE_METHODS = "Routes.Match.HTTP.Methods"  # Consul stores these methods in upper case


def parse_client_entry(body: bytes, admit: Callable[[str, str], None] = lambda _kind, _name: None) -> Entry:
    """Parses the config entry that a client sends. Raises InvalidEntry. `admit` gets the kind and the name
    before the rest is parsed, and raises to refuse the client."""
    raw = read_json(body_as_utf8(body))
    kind, name = kind_and_name(raw)
    admit(kind.KIND, name)
    _normalise_json(kind, raw, "")
    with pattern_budget():
        return entry_from_json(raw)


def _normalise_json(kind: Any, raw: Any, path: str, place: str = "") -> None:
    """Normalises the JSON in place: removes whitespace from base64, parses quoted numbers and capitalises
    methods. Refuses a duration without a unit that was probably meant as seconds. `place` is `path`
    with the positions in lists."""
    items = raw if isinstance(raw, list) else [raw]
    for at, item in enumerate(items):
        if not isinstance(item, dict):
            continue
        for key, value in item.items():
            if (field := fields_of(kind).get(canonical_key(key))) is None:
                continue
            spec = field.spec
            if spec.inner:
                _normalise_json(spec.inner, value, f"{path}{spec.name}.", f"{place}[{at}].{spec.name}")
            elif path + spec.name == _ROUTE_METHODS and isinstance(value, list):
                item[key] = [
                    element.upper() if isinstance(element, str) and element.isascii() else element
                    for element in value
                ]
            elif spec.name == "JWKS" and isinstance(value, str):
                item[key] = "".join(value.split())
            elif spec.is_numeric:
                item[key] = [*map(as_number, value)] if isinstance(value, list) else as_number(value)
            elif spec.is_duration and type(value) in (int, float):
                try:
                    check_unitless(value)
                except InvalidDuration as error:
                    raise InvalidEntry(
                        path + spec.name, str(error), field=f"{place}[{at}].{spec.name}".removeprefix("[0].")
                    ) from None


def to_client_json(shown: Any, within: str = "") -> Any:
    """Converts the durations in `NANOSECONDS` from text to nanoseconds, as Consul returns them."""
    if isinstance(shown, list):
        return [to_client_json(item, within) for item in shown]
    if not isinstance(shown, dict) or within == "Config":  # `Config` is opaque user data
        return shown
    numbers = NANOSECONDS.get(within, ())
    return {
        key: parse_duration_ns(value) if key in numbers else to_client_json(value, key)
        for key, value in shown.items()
    }
