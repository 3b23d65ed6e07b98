"""Maps an application's own registrations under `--mesh-discovery` to catalog entries ("rows"). Sans-IO.

The instance's row has the default port, so it stands for the newest registration of that port. Each further
one is a row without a sidecar, at the instance's address. The view leads from it to the instance's sidecar.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import orjson
from msgspec.structs import replace

from weft.protocol.supervised import further_check_id

from .registration import Fields, Own, lasting_checks, left_check
from .state import Registered

FURTHER_MAX = 32  # beyond it the oldest goes, which is of an earlier run that did not deregister
NOTES_CHARS_MAX = 4096  # the catalog's limit
_NOTES = "The application has registered these checks: "
_QUOTED = r'"(?:[^"\\]|\\.)*"|`[^`]*`'
_ID_TEST = re.compile(rf"{_QUOTED}|(?<![\w.])((?:Service)?ID\s*[=!]=\s*)({_QUOTED}|[^\s()]+)")


def with_registration(
    before: Registered, wanted: Registered, own: Own, *, replaces_checks: bool, is_new_run: bool
) -> Registered:
    """Adds a registration. It replaces the one with its id, and those of earlier runs with its port.

    A program that has drawn a new id is known by a closed port in between, or by saying the same again.
    """

    def is_replaced(old: Registered) -> bool:
        is_alike = is_new_run or (old.tags, old.meta) == (wanted.tags, wanted.meta)
        return old.id == wanted.id or (old.port == wanted.port and is_alike)

    if is_new_run:  # only the first registration of a run knows that, so it ends the maintenance of all
        before = before.without_checks(tuple(map(own.maintenance_check_id, (before, *before.further))))
    has_left = own.left_check_id in before.checks
    same = before.find(wanted.id)
    if same and not replaces_checks and not (same is before and has_left):
        wanted = replace(wanted, checks=same.checks | wanted.checks)
    further = [row for row in before.further if not is_replaced(row)]
    stays = bool(before.id) and not (has_left or is_replaced(before))
    if wanted.port != own.port and (stays or wanted.port in own.ports):
        is_void = before.id == wanted.id or (has_left and not before.id)
        first = Registered() if is_void else before
        return replace(first, further=(*further, wanted)[-FURTHER_MAX:])
    if stays:
        further.append(replace(before, further=()))
    return replace(wanted, further=tuple(further[-FURTHER_MAX:]))


def without_registration(before: Registered, gone: Registered, own: Own) -> Registered:
    """Takes a registration away. If none is left for the instance's row, a check keeps calls away from it."""
    further = [row for row in before.further if row is not gone]
    if gone is not before and (before.id or further):
        return replace(before, further=tuple(further))
    if heir := next((row for row in reversed(further) if row.port == own.port), None):
        return replace(heir, further=tuple(row for row in further if row is not heir))
    return replace(before, checks={own.left_check_id: left_check(own)}, further=tuple(further))


def with_check(before: Registered, owner: Registered, check: Fields) -> Registered:
    changed = replace(owner, checks=owner.checks | {check["checkid"]: check})
    if owner is before:
        return changed
    return replace(before, further=tuple(changed if row is owner else row for row in before.further))


def further_definition(
    registered: Registered, own: Own, address: str, statuses: Mapping[str, str]
) -> dict[str, Any]:
    """Returns the row of a further registration. `address` is the instance's. It passes only if that does."""
    row_id = own.row_id_for(registered.id)
    alias = {"checkid": further_check_id(row_id), "name": _alias_name(own), "aliasservice": own.id}
    checks = (check | {"serviceid": row_id} for check in lasting_checks(registered, statuses))
    return {
        **registered.rest,
        "Name": own.service,
        "ID": row_id,
        "Address": address if registered.port in own.ports else registered.address,
        "Port": registered.port,
        "Tags": list(registered.tags),
        "Meta": registered.meta,
        "Check": alias,
        "Checks": list(checks),
    }


def with_own_ids(listed: Mapping[str, Fields], registered: Registered, own: Own) -> dict[str, Fields]:
    """Returns the agent's services or checks, with the ids that the application has given to its rows."""
    ids = _own_ids(registered, own)
    others = {key: _renamed(entry, ids) for key, entry in listed.items() if entry.get("ID") not in ids}
    return others | {ids[key]: _renamed(entry, ids) for key, entry in listed.items() if key not in others}


def with_own_id(shown: Fields, registered: Registered, own: Own) -> Fields:
    """Returns one of the agent's services, or its health, with the id that the application gave it."""
    ids = _own_ids(registered, own)
    if not isinstance(shown.get("Service"), dict):
        return _renamed(shown, ids)
    checks = [_renamed(check, ids) for check in shown["Checks"]]
    return shown | {"Service": _renamed(shown["Service"], ids), "Checks": checks}


def with_row_ids(expression: str, registered: Registered, own: Own) -> str:
    """Returns a filter that has the id of a row wherever it compares an id with one of the application's."""
    row_ids = {own_id: row_id for row_id, own_id in _own_ids(registered, own).items()}

    def translated(match: re.Match[str]) -> str:
        row_id = row_ids.get((match[2] or "").strip('"`'))
        return match[1] + orjson.dumps(row_id).decode() if row_id else match[0]

    return _ID_TEST.sub(translated, expression)


def notes_on(registered: Registered) -> str:
    """Returns the notes of the supervisor's check. They tell the next supervisor whose checks are whose."""
    ids = list(registered.checks)
    while len(notes := _NOTES + orjson.dumps(ids).decode()) > NOTES_CHARS_MAX:
        ids.pop()
    return notes if ids else ""


def leftovers(
    checks: Mapping[str, Mapping[str, Any]], registered: Registered, own: Own
) -> tuple[list[str], list[str]]:
    """Returns the ids of the checks and of the rows that only an earlier run of the application has made.

    `checks` are the agent's. Nobody would make those pass again.
    """
    noted: list[Any] = []
    with suppress(ValueError, TypeError):
        noted = list(orjson.loads(checks.get(own.check_id, {}).get("Notes", "").removeprefix(_NOTES)))
    of_instance = (key for key, check in checks.items() if check["ServiceID"] == own.id)
    rows = (check["ServiceID"] for check in checks.values() if check["Name"] == _alias_name(own))
    kept = {own.row_id_for(row.id) for row in registered.further}
    return (
        [key for key in of_instance if key in noted and key not in registered.checks],
        [row_id for row_id in rows if row_id not in kept],
    )


def _own_ids(registered: Registered, own: Own) -> dict[str, str]:
    """Returns the ids that the application has registered, by those of their rows."""
    ids = {own.row_id_for(further.id): further.id for further in registered.further}
    if registered.id and own.left_check_id not in registered.checks:
        ids[own.id] = registered.id
    return ids


def _renamed(entry: Fields, ids: Mapping[str, str]) -> Fields:
    return entry | {key: ids[entry[key]] for key in ("ID", "ServiceID") if entry.get(key) in ids}


def _alias_name(own: Own) -> str:
    return f"Instance {own.id}"
