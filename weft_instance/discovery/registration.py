"""Turns an application's registration of itself into a change of its supervised instance. Sans-IO.

Field names are read as the agent reads them, in any spelling. The agent validates and authorises the result.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import orjson

from weft.formats.json_fields import canonical_key
from weft.kernel.addresses import bracket_host, join_host_port, split_host_port
from weft.kernel.errors import UsageError
from weft.protocol.check_kinds import DIALLED
from weft.protocol.machines import SIDECAR_SUFFIX

from .state import Registered

Fields = dict[str, Any]  # by canonical key

LEFT = "The application has deregistered itself"
MAINTENANCE = "Service Maintenance Mode"  # Spring Cloud looks for this name
_TAGGED = canonical_key("TaggedAddresses")
_AS_GIVEN = (_TAGGED, *map(canonical_key, ("Weights", "EnableTagOverride", "Locality")))
_APPLICATION_HOSTS = ("127.0.0.1", "::1", "localhost")  # not 127.0.1.1, which is a machine's name on Debian
_TARGETS = tuple(canonical_key(kind.key) for kind in DIALLED)
_DEREGISTER_AFTER = canonical_key("DeregisterCriticalServiceAfter")


class Own(NamedTuple):
    """The supervised instance. `host` is where the agent reaches its application, or "" if it cannot."""

    service: str
    id: str
    ports: tuple[int, ...]
    host: str
    port: int = 0  # the default one

    @property
    def check_id(self) -> str:
        return f"service:{self.id}"

    @property
    def left_check_id(self) -> str:
        return f"service:{self.id}:deregistered"

    def maintenance_check_id(self, owner: Registered) -> str:
        """It has the application's id, because a registration may move to another row."""
        return f"service:{owner.id or self.id}:maintenance"

    def row_id_for(self, asked: str) -> str:
        """The id of a further registration's row, which must not replace the instance or its sidecar."""
        return f"{asked}:application" if asked in (self.id, self.id + SIDECAR_SUFFIX) else asked

    def check_id_for(self, asked: str) -> str:
        """The id of an application's check at the agent. The supervisor's own check is not to be touched."""
        return f"{asked}:application" if asked == self.check_id else asked


def read_fields(body: bytes) -> Fields:
    """Returns nothing for a body that is no JSON object. The agent then says what is wrong with it."""
    try:
        return _fields(orjson.loads(body))
    except orjson.JSONDecodeError, UsageError:
        return {}


def is_itself(fields: Fields, own: Own) -> bool:
    return (fields.get("name") or fields.get("service")) == own.service and not fields.get("kind")


def read_registration(fields: Fields, own: Own) -> tuple[Registered, list[str]]:
    """Returns what the instance takes over, and the ids of the checks that cannot run. Raises UsageError."""
    own_id = _typed(fields, "id", str) or own.service
    given = [_fields(check) for check in (fields.get("check"), *_typed(fields, "checks", list)) if check]
    given = [check for check in given if any(check.values())]
    checks = {}
    dropped = []
    for number, check in enumerate(given, 1):
        default_id = f"service:{own_id}" + (f":{number}" if len(given) > 1 else "")
        check_id, adapted = adapt_check(check, default_id, own)
        if check_id in checks:
            raise UsageError("Invalid check: two checks of one service have the same CheckID")
        if adapted is None:
            dropped.append(check_id)
        else:
            checks[check_id] = adapted | {"name": adapted.get("name") or f"Service '{own.service}' check"}
    tags = _typed(fields, "tags", list)
    meta = _typed(fields, "meta", dict)
    if not all(isinstance(text, str) for text in (*tags, *meta.values())):
        raise UsageError("Request decode failed: Tags and Meta must hold strings")
    registered = Registered(
        id=own_id,
        address=_typed(fields, "address", str),
        port=_typed(fields, "port", int),
        tags=tuple(tags),
        meta=meta,
        checks=checks,
        rest={key: fields[key] for key in _AS_GIVEN if fields.get(key)},
    )
    return registered, dropped


def moved_rest(registered: Registered, address: str, own: Own) -> dict[str, object]:
    """Returns `rest` for an instance that is listed at `address`, and takes plaintext calls only there.

    Kratos derives its endpoints, such as `grpc://127.0.0.1:9000`, from the address that it binds.
    """
    tagged = _typed(registered.rest, _TAGGED, dict)
    if not (tagged and address and registered.address):
        return registered.rest
    in_url = re.compile(rf"(?<=//){re.escape(bracket_host(registered.address))}(?=[:/?]|$)")

    def moved(entry: object) -> object:
        fields = _fields(entry) if isinstance(entry, dict) else {}
        text = _typed(fields, "address", str)
        if fields.get("port") not in own.ports:
            return entry
        is_bare = text == registered.address
        return fields | {"address": address if is_bare else in_url.sub(lambda _: bracket_host(address), text)}

    return registered.rest | {_TAGGED: {tag: moved(entry) for tag, entry in tagged.items()}}


def adapt_check(check: Fields, default_id: str, own: Own) -> tuple[str, Fields | None]:
    """Returns a check's id and its definition for the instance, or None if it cannot run. Raises UsageError.

    The application listens on loopback, whatever address it advertises, but the request still names that one.
    Only the supervisor may remove the instance, so DeregisterCriticalServiceAfter is left out.
    """
    check_id = own.check_id_for(_typed(check, "checkid", str) or _typed(check, "id", str) or default_id)
    adapted = {key: value for key, value in check.items() if key not in ("id", _DEREGISTER_AFTER)}
    adapted |= {"checkid": check_id, "serviceid": own.id}
    for kind in _TARGETS:
        target = _typed(check, kind, str)
        authority, host, port = _split_target(kind, target)
        if port not in own.ports:
            continue
        if not own.host:
            return check_id, None
        if host not in _APPLICATION_HOSTS:
            adapted[kind] = target.replace(authority, join_host_port(own.host, port), 1)
            is_named = target.startswith("https:") or check.get(f"{kind}usetls") or kind == "grpc"
            if is_named:  # the name is also a gRPC probe's authority
                adapted["tlsservername"] = check.get("tlsservername") or host
            headers = _typed(check, "header", dict)
            if (
                kind == "http"
                and host
                and not any(value for name, value in headers.items() if name.lower() == "host")
            ):
                adapted["header"] = headers | {"Host": [authority]}
    return check_id, adapted


def left_check(own: Own) -> Fields:
    """A check that keeps calls away from an application that has deregistered itself."""
    return {"checkid": own.left_check_id, "serviceid": own.id, "name": LEFT, "ttl": "720h"}


def maintenance_check(own: Own, owner: Registered, reason: str) -> Fields:
    """A check that keeps calls away from a registration that the application has put into maintenance."""
    check_id = own.maintenance_check_id(owner)
    return left_check(own) | {"checkid": check_id, "name": MAINTENANCE, "notes": reason}


def lasting_checks(registered: Registered, statuses: Mapping[str, str]) -> tuple[Fields, ...]:
    """Returns the checks for the supervisor's registrations. The status counts only if the agent lacks one.

    An alias check is left out, because it would read its target with the supervisor's rights.
    """
    return tuple(
        check | {"status": statuses.get(check_id, "critical")}
        for check_id, check in registered.checks.items()
        if not (check.get("aliasservice") or check.get("aliasnode"))
    )


def _split_target(kind: str, target: str) -> tuple[str, str, int]:
    """Returns the `host:port` in a check's target as it is written, and both parts. Port 0 if it has none."""
    with suppress(ValueError):
        if kind == "http":
            url = urlsplit(target)
            port = url.port or {"http": 80, "https": 443}.get(url.scheme, 0)
            return url.netloc.rpartition("@")[2], url.hostname or "", port if url.netloc else 0
        authority = target.partition("/")[0]
        return authority, *split_host_port(authority)
    return "", "", 0


def _fields(value: object) -> Fields:
    if not isinstance(value, dict):
        raise UsageError("Request decode failed: a check must be an object")
    return {canonical_key(key): field for key, field in value.items()}


def _typed(fields: Mapping[str, Any], key: str, kind: type) -> Any:
    value = fields.get(key)
    if value is not None and not isinstance(value, kind):
        raise UsageError(f"Request decode failed: the field {key} has the wrong type")
    return value or kind()
