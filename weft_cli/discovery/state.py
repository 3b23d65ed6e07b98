"""Sans-IO. What the view has promised to its application, and must remember for as long as that runs."""

import msgspec

VERSION = 1
SERVICES_MAX = 128  # half of the upstreams that a registration may have


class Registered(msgspec.Struct, frozen=True, kw_only=True):
    """What the application has said of itself. `checks` has their definitions as the agent accepted them."""

    id: str = ""
    address: str = ""
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = {}
    checks: dict[str, dict[str, object]] = {}  # by id
    port: int = 0
    rest: dict[str, object] = {}  # the fields that apply as they are, such as the weights
    further: "tuple[Registered, ...]" = ()  # its other registrations under the same name; see `own_rows`

    @property
    def check_ids(self) -> set[str]:
        return {check_id for it in (self, *self.further) for check_id in it.checks}

    def find(self, asked: object) -> "Registered | None":
        return next((it for it in (*self.further, self) if it.id and it.id == asked), None)

    def without_checks(self, ids: tuple[str, ...]) -> "Registered":
        checks = {check_id: check for check_id, check in self.checks.items() if check_id not in ids}
        further = tuple(it.without_checks(ids) for it in self.further)
        return msgspec.structs.replace(self, checks=checks, further=further)


class State(msgspec.Struct, frozen=True, kw_only=True):
    """`scope` names the registry and the instance that it holds for."""

    version: int = VERSION
    scope: str = ""
    uptime_s: float = 0.0  # the machine's, when it was saved
    address: str = ""  # of the view
    ports: dict[str, int] = {}  # of the upstreams, by service
    registered: Registered = msgspec.field(default_factory=Registered)
    is_warm: bool = False  # see `warm_up`
    statuses: dict[str, str] = {}  # of the application's checks, by id; only from a stop to the next start

    def without_port(self, service: str) -> "State":
        ports = {name: port for name, port in self.ports.items() if name != service}
        return msgspec.structs.replace(self, ports=ports)

    def to_json(self) -> bytes:
        return msgspec.json.encode(self)


def restore(saved: bytes, scope: str, uptime_s: float) -> State:
    """Returns the saved state, or an empty one if that is unreadable, or of another scope or boot.

    Only the uptime tells of a boot, because the unit's sandbox hides the boot's id.
    """
    try:
        state = msgspec.json.decode(saved, type=State)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return State(scope=scope)
    has_valid_ports = all(0 < port < 65536 for port in state.ports.values())
    is_ours = (state.version, state.scope) == (VERSION, scope) and state.uptime_s <= uptime_s
    return state if is_ours and has_valid_ports else State(scope=scope)
