"""Sans-IO. Tells what a config entry grants, and whether its last write may have taken access away.

In doubt it has. The history decides, so a repeated write gets the verdict of the one that it repeats.
"""

from collections.abc import Callable, Iterator
from typing import Any

import orjson

from weft.answers import Json

from ..catalog.cross_table.entry_versions import encode_version
from ..catalog.state import State
from ..catalog.tables.changes import CHANGES, REVISIONS_BY_ENTRY, Cause
from ..discovery_chain.chain import EntryKey

_LABELS = ("Kind", "Name", "Meta", "Description", "Status")
_GRANTING_LISTS = ("Services", "Consumers", "Listeners", "Rules", "Hosts", "Hostnames", "Parents")
_OPENING_VALUES = {"Action": ("audit",), "MutualTLSMode": ("permissive",), "DefaultAllow": (True,)}
_GUARDS = ("ExtAuthz", "JWT")


def takes_access_away(state: State, key: EntryKey) -> bool:
    narrows = _NARROWS.get(key[0])
    return narrows is not None and any(
        narrows(orjson.loads(before or b"{}"), orjson.loads(after or b"{}"))
        for before, after in _last_versions(state, key)
    )


def grants_of(kind: str, version: bytes) -> set[object]:
    """Returns a key for each caller, export, listener, route or switch by which this version gives access."""
    entry = orjson.loads(version or b"{}")
    if kind == "service-intentions":
        return {source for source, rule in _rules_by_source(entry).items() if rule != "deny"}
    if kind not in _NARROWS:
        return set()
    switches = {name for name, opening in _OPENING_VALUES.items() if entry.get(name) in opening}
    return {*switches, *_listed_grants(entry)}


def _listed_grants(value: Any) -> Iterator[tuple[object, ...]]:
    for name in (*_GRANTING_LISTS, "Members", "Sources") if isinstance(value, dict) else ():
        for item in value.get(name) or ():
            matches = item.get("Matches") if isinstance(item, dict) else None  # a route's rule has no name
            key = name, _name_of(item), orjson.dumps(matches)
            yield key
            yield from ((*key, *inner) for inner in _listed_grants(item))


def _last_versions(state: State, key: EntryKey) -> Iterator[tuple[bytes, bytes]]:
    """Yields the entry before and after its last write as a whole, and each write of one intention since."""
    for revision in reversed(list(state[REVISIONS_BY_ENTRY].prefix(key))):
        if revision.before == revision.after:  # only its owner has changed
            continue
        yield revision.before, revision.after
        change = state[CHANGES].get((revision.number,))
        if not (revision.source and change and change.cause == Cause.WRITE):
            return
    yield b"", encode_version(state, key)


def _intentions_narrow(old: Json, new: Json) -> bool:
    before = _rules_by_source(old)
    after = _rules_by_source(new)
    return (
        new.get("JWT") not in (None, old.get("JWT"))
        or any(rule not in ("allow", before.get(source)) for source, rule in after.items())
        or any(rule != "deny" for source, rule in before.items() if source not in after)
    )


def _rules_by_source(entry: Json) -> dict[object, object]:
    return {
        (row["Name"], row.get("Peer"), row.get("SamenessGroup")): row.get("Permissions") or row.get("Action")
        for row in entry.get("Sources") or ()
    }


def _default_narrows(old: Json, new: Json) -> bool:
    return bool(new.get("Action") == "deny" if new else old.get("Action") != "deny")


def _mutual_tls_narrows(old: Json, new: Json) -> bool:
    before = old.get("MutualTLSMode")
    after = new.get("MutualTLSMode")
    return before != after and after != "permissive" and (before == "permissive" or after == "strict")


def _service_defaults_narrow(old: Json, new: Json) -> bool:
    """A port that loses its protocol refuses the callers that have permissions by path."""
    has_new_authorizer = any(_values_of(new, "ExtAuthz")) and _authorizers(old) != _authorizers(new)
    loses_protocol = {*_values_of(old, "Protocol")} - {"tcp", *_values_of(new, "Protocol")}
    return has_new_authorizer or bool(loses_protocol) or _mutual_tls_narrows(old, new)


def _authorizers(entry: Json) -> list[object]:
    ports = entry.get("Ports") or ()
    return [
        entry.get("ExtAuthz"),
        *((port["Name"], port["ExtAuthz"]) for port in ports if port.get("ExtAuthz")),
    ]


def _values_of(value: Any, name: str) -> Iterator[Any]:
    """Yields what is set under the key `name`, at any depth."""
    if isinstance(value, dict):
        yield from filter(None, [value.get(name)])
        value = list(value.values())
    for inner in value if isinstance(value, list) else ():
        yield from _values_of(inner, name)


def _grants_narrow(old: Json, new: Json) -> bool:
    """A new rule with a guard counts, because it may take its requests from a rule without one."""
    if any(list(_values_of(new, guard)) not in ([], list(_values_of(old, guard))) for guard in _GUARDS):
        return True
    if not old:
        return False
    return not new or not all(
        _keeps(old.get(name), new.get(name), name) for name in {*old, *new}.difference(_LABELS)
    )


def _keeps(old: Any, new: Any, name: str) -> bool:
    """Whether the field `name` is as it was, apart from further items in the lists that grant access."""
    if old == new:
        return True
    if isinstance(old, dict) and isinstance(new, dict):
        return all(_keeps(old.get(inner), new.get(inner), inner) for inner in {*old, *new})
    if name in _GRANTING_LISTS and old and isinstance(old, list) and isinstance(new, list):
        if name in ("Rules", "Hosts", "Hostnames") and new[: len(old)] == old:
            return True
        by_name = {_name_of(item): item for item in new}
        return name != "Rules" and all(_keeps(item, by_name.get(_name_of(item)), "") for item in old)
    return False


def _name_of(item: Any) -> object:
    names = ("Name", "Port", "Peer", "SamenessGroup")
    return tuple(map(item.get, names)) if isinstance(item, dict) else item


def _egress_narrows(old: Json, new: Json) -> bool:
    return not new.get("DefaultAllow") if not old else _grants_narrow(old, new)


def _differs(old: Json, new: Json) -> bool:
    return any(old.get(name) != new.get(name) for name in {*old, *new}.difference(_LABELS))


_NARROWS: dict[str, Callable[[Json, Json], bool]] = {
    "service-intentions": _intentions_narrow,
    "default-intention": _default_narrows,
    "service-defaults": _service_defaults_narrow,
    "proxy-defaults": _mutual_tls_narrows,
    "jwt-provider": lambda old, new: bool(old) and _differs(old, new),
    "sameness-group": _differs,  # a new member meets the group's denies
    "egress": _egress_narrows,
    "exported-services": _grants_narrow,
    "terminating-gateway": _grants_narrow,
    "ingress-gateway": _grants_narrow,
    "api-gateway": _grants_narrow,
    "http-route": _grants_narrow,
    "tcp-route": _grants_narrow,
}
