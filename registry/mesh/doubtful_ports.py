"""Keeps an intention or authorizer for a named port in force at an instance that has no port of that name.

The protected port may then be any of the instance's ports, apart from those that the same entry names. Such a
port is *in doubt*, and gets that access control.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from weft.protocol.ports import ANY_PORT

from ..catalog.state import State
from ..config_entries.ext_authz import ExtAuthz
from ..config_entries.service_defaults import PortDefaults, ServiceDefaults
from ..config_entries.service_intentions import Permission
from ..intentions.match import intentions_to
from .guards import defaults_of, port_authorizer


def authorizers_at(entry: ServiceDefaults, port: str, names: Sequence[str]) -> list[ExtAuthz]:
    """Returns the different authorisers that may guard `port` of an instance with the port `names`."""
    meant = port, *(other.name for other in _lacking_authorizers(entry, port, names))
    authorizers = list[ExtAuthz]()
    for name in meant:
        if (authorizer := port_authorizer(entry, name)) and authorizer not in authorizers:
            authorizers.append(authorizer)
    return authorizers


def permissions_at(permissions: Sequence[Permission], port: str, names: Sequence[str]) -> list[Permission]:
    """Returns an intention's permissions for `port` of an instance with the port `names`.

    In doubt, an allow with a JWT denies what it matches: as an allow it could open the wrong port.
    """
    lacking = _lacking_permissions(permissions, port, names)
    own = list[Permission]()
    for permission in permissions:
        if permission.port in ("", ANY_PORT, port):
            own.append(permission)
        elif permission in lacking:
            is_allow = permission.action == "allow"
            own.append(replace(permission, action="deny", jwt=None) if is_allow else permission)
    return own


def describe_doubts(state: State, service: str, names: Sequence[str]) -> list[str]:
    """Returns a line for each port name whose guards also apply to other ports of this instance."""
    lacking = sorted(set(_lacking_names(state, service, names)))
    return [
        f"intentions: the instance has no port named {name}, so that port's guards apply to each port that "
        "their entry does not name; register the name, or correct the entry"
        for name in lacking
    ]


def _lacking_names(state: State, service: str, names: Sequence[str]) -> Iterator[str]:
    entry = defaults_of(state, service)
    rows = [row for row in intentions_to(state, service) if row.permissions_json]
    for port in names or ("",):
        yield from (other.name for other in _lacking_authorizers(entry, port, names))
        for row in rows:
            yield from (permission.port for permission in _lacking_permissions(row.permissions, port, names))


def _lacking_authorizers(entry: ServiceDefaults, port: str, names: Sequence[str]) -> list[PortDefaults]:
    if any(other.name == port for other in entry.ports):
        return []
    return [
        other
        for other in entry.ports
        if other.name not in names and other.ext_authz and not other.ext_authz.disabled
    ]


def _lacking_permissions(
    permissions: Sequence[Permission], port: str, names: Sequence[str]
) -> list[Permission]:
    if port and any(permission.port == port for permission in permissions):
        return []
    allows = [
        at
        for at, permission in enumerate(permissions)
        if permission.action == "allow" and permission.port in ("", ANY_PORT)
    ]
    return [
        permission
        for permission in permissions[: max(allows, default=0)]  # what follows is denied anyway
        if permission.port not in ("", ANY_PORT, *names) and (permission.action != "allow" or permission.jwt)
    ]
