"""Key spelling and type checks, shared by all readers of JSON objects. Sans-IO."""

from collections.abc import Callable, Mapping

_TYPE_NAMES = {str: "a string", int: "an integer", bool: "true or false", list: "a list", dict: "an object"}


def canonical_key(key: str) -> str:
    """Normalises a key. As in Consul, `ServiceName`, `servicename` and `service_name` are the same."""
    return key.replace("_", "").lower()


def require_type[T](value: object, kind: type[T], error: type[Exception], label: str) -> T:
    """Returns the value, or the zero of `kind` for null. Raises `error` for a value of another type."""
    if value is None:
        return kind()
    if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
        raise error(f"{label} must be {_TYPE_NAMES[kind]}")
    return value


def by_canonical_key(
    raw: Mapping[str, object], conflict: Callable[[str], Exception]
) -> dict[str, tuple[str, object]]:
    """Returns each field's spelling and value under its canonical key. A null counts as absent.

    Two spellings of one key must agree. Otherwise it raises `conflict(key)`.
    """
    found: dict[str, tuple[str, object]] = {}
    for key, value in raw.items():
        if value is not None:
            _, first = found.setdefault(canonical_key(key), (key, value))
            if first is not value and (first != value or type(first) is not type(value)):
                raise conflict(key)
    return found
