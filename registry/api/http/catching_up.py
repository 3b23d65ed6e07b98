"""Brings a process up to date before it checks a token. A lagging follower could accept a deleted token."""

import shutil

from ...errors import NotReady
from ...identity.errors import CutOff
from .handling import Parts, ServerParts
from .query import Query
from .route import Outage, Route

FULL_BELOW_BYTES = 1024 * 1024  # less free space counts as a full disk, since one command may not fit


async def catch_up(parts: Parts, route: Route, query: Query, secret: str, arrived: float) -> bool:
    """Returns whether this server has caught up with the leader. If it has not, raises NotReady unless the
    route serves this client during an outage."""
    role = parts.role
    if not isinstance(role, ServerParts):  # in an outage, the agent's down policy decides
        await role.ask(secret, arrived if route.changes else 0.0)
        return False
    if route.outage is Outage.UNGATED:
        return False
    if route.outage is Outage.NOBODY:  # a write waits through several elections
        await parts.log.read_index()
        return True
    if await role.admission.catch_up():
        return True
    if route.rescues and is_disk_full(parts):  # `rescue` lets another server check the token
        return False
    if route.outage is Outage.OPERATOR and not is_operator(role, secret):
        raise CutOff
    if route.outage is Outage.STALE and not _takes_stale(parts, query):
        raise NotReady("there is no leader now; retry later, or add ?stale")
    return False


def is_disk_full(parts: Parts) -> bool:
    """Asks the log, and also checks the free space. The log notices a full disk only when a write fails, and
    it seldom writes without a leader."""
    if parts.log.status().is_disk_full:
        return True
    folder = parts.server.data_dir
    try:
        return folder is not None and shutil.disk_usage(folder).free < FULL_BELOW_BYTES
    except OSError:
        return False


def is_operator(server: ServerParts, secret: str) -> bool:
    if server.authenticator is None:
        return True
    management = server.authenticator.management
    return management is not None and management.is_it(secret)


def _takes_stale(parts: Parts, query: Query) -> bool:
    bound_s = query.max_stale_s()
    return query.flag("stale") if bound_s is None else parts.log.status().last_contact_s <= bound_s
