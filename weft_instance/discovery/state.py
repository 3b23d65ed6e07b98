"""The saved state of `--mesh-discovery`: the addresses given to the application, and its registrations.

It must last for as long as the application runs. Sans-IO.
"""

import hashlib
import itertools
from collections.abc import Collection, Iterable, Mapping

import msgspec

from weft.protocol.rows import Row

VERSION = 1
SERVICES_MAX = 256  # the upstreams that a registration may have
ROWS_MAX = 16_384


class Registered(msgspec.Struct, frozen=True, kw_only=True):
    """What the application has said of itself. `checks` has their definitions as the agent accepted them."""

    id: str = ""
    address: str = ""
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = {}
    checks: dict[str, dict[str, object]] = {}  # by id
    port: int = 0
    rest: dict[str, object] = {}  # the fields that apply as they are, such as the weights
    further: tuple[Registered, ...] = ()  # its other registrations under the same name; see `own_rows`

    @property
    def check_ids(self) -> set[str]:
        return {check_id for row in (self, *self.further) for check_id in row.checks}

    def find(self, asked: object) -> Registered | None:
        return next((row for row in (*self.further, self) if row.id and row.id == asked), None)

    def without_checks(self, ids: tuple[str, ...]) -> Registered:
        checks = {check_id: check for check_id, check in self.checks.items() if check_id not in ids}
        further = tuple(row.without_checks(ids) for row in self.further)
        return msgspec.structs.replace(self, checks=checks, further=further)


class State(msgspec.Struct, frozen=True, kw_only=True):
    """`scope` names the registry and the instance that it holds for."""

    version: int = VERSION
    scope: str = ""
    uptime_s: float = 0.0  # the machine's, when it was saved
    address: str = ""  # of the view
    ports: dict[str, int] = {}  # of the upstreams, by service
    listener_ports: tuple[int, ...] = ()  # of the rows
    rows: dict[str, Row] = {}  # by host
    registered: Registered = msgspec.field(default_factory=Registered)
    is_warm: bool = False  # see `warm_up`
    statuses: dict[str, str] = {}  # of the application's checks, by id; only from a stop to the next start

    def with_listener(self, number: int, port: int) -> State:
        ports = (*self.listener_ports[:number], port, *self.listener_ports[number + 1 :])
        return msgspec.structs.replace(self, listener_ports=ports)

    def without_services(self, services: Collection[str]) -> State:
        if not services:
            return self
        ports = {service: port for service, port in self.ports.items() if service not in services}
        rows = {host: row for host, row in self.rows.items() if row.service not in services}
        return msgspec.structs.replace(self, ports=ports, rows=rows)

    def to_json(self) -> bytes:
        return msgspec.json.encode(self)


def host_for(rows: Mapping[str, Row], row_id: str, row: Row) -> str:
    """Returns the host that the row has, or would get. Its tags and metadata may change meanwhile.

    The host is a hash. So if the state is lost, an old address leads to its own instance or to none.
    """
    for attempt in itertools.count():
        digest = hashlib.sha256(repr((row_id, row.destination, attempt)).encode()).digest()
        host = f"127.{128 + digest[0] % 127}.{digest[1]}.{1 + digest[2] % 254}"
        if rows.get(host, row).destination == row.destination:
            break
    return host


def with_rows(state: State, added: Iterable[tuple[str, Row]], named: Collection[str]) -> State:
    """Adds rows with their ids. Beyond ROWS_MAX, drops those not `named` lately. That has the newest last."""
    rows = dict(state.rows)
    hosts = []
    for row_id, row in added:
        hosts.append(host_for(rows, row_id, row))
        rows[hosts[-1]] = row
    if len(rows) > ROWS_MAX:
        newest_first = dict.fromkeys(reversed([*rows, *named, *hosts]))
        kept = [host for host in newest_first if host in rows][: max(ROWS_MAX, len(hosts))]
        rows = {host: rows[host] for host in reversed(kept)}
    return msgspec.structs.replace(state, rows=rows)


def restore(saved: bytes, scope: str, uptime_s: float) -> State:
    """Returns the saved state, or an empty one if that is unreadable, or of another scope or boot.

    Only the uptime tells of a boot, because the unit's sandbox hides the boot's id.
    """
    try:
        state = msgspec.json.decode(saved, type=State)
    except msgspec.DecodeError, UnicodeDecodeError:
        return State(scope=scope)
    has_valid_ports = all(0 < port < 65536 for port in (*state.ports.values(), *state.listener_ports))
    is_ours = (state.version, state.scope) == (VERSION, scope) and state.uptime_s <= uptime_s
    return state if is_ours and has_valid_ports else State(scope=scope)
