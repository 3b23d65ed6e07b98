"""Reads this machine's units, settings, disks and addresses for `weft doctor`. It needs no registry."""

import json
import socket
import tomllib
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path

from weft.answers import Json
from weft.host.disk import Space, disk_space
from weft.host.own_address import address_family
from weft.kernel.addresses import host_of, join_host_port
from weft.kernel.deadline import unless_hung
from weft.protocol.node_names import default_node_name
from weft_cli.units import state
from weft_cli.units.settings_files import parse_env_file
from weft_cli.units.state import UnitState

from .own_process import OwnProcess
from .remedies import AGENT, SERVER

SETTINGS = Path("/etc/weft")
STATE = Path("/var/lib")
HTTP_PORT = 8500
HTTPS_PORT = 8501
TOKEN_FOLDERS = {"weft-service": "services", "weft-gateway": "gateways"}


@dataclass(frozen=True, slots=True)
class Machine:
    """This machine's local state. Unreadable parts stay empty. The keys of `units` omit `.service`."""

    name: str
    units: Mapping[str, UnitState] = field(default_factory=dict)
    settings: Json = field(default_factory=dict)  # server.toml, or else agent.toml
    own_server: str = ""  # the HTTPS address of this machine's server
    servers: tuple[str, ...] = ()  # the server addresses that this machine's files list
    root_pem: str = ""  # the servers' root certificate
    has_own_keys: bool = True  # False: the operator made the server's certificates
    moved_to: str = ""  # the machine's new address, if the server's bind address is gone
    disabled: str = ""  # the unit of a server or an agent that has settings, but neither runs nor is enabled
    gateways: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # each gateway unit's environment
    # Each unit's token, or "" if its token file is missing.
    tokens: Mapping[str, str] = field(default_factory=dict, repr=False)
    disks: Mapping[str, Space] = field(default_factory=dict)  # space per disk, keyed by a directory on it
    hung_path: str = ""  # reading it hangs, so that some of the above is missing

    @property
    def registry(self) -> str:
        return f"http://127.0.0.1:{self.settings.get('http_port', HTTP_PORT)}"

    @property
    def https_port(self) -> int:
        port = self.settings.get("https_port") if SERVER in self.units else None
        return port if isinstance(port, int) else HTTPS_PORT


class _Disk:
    """Reads files with a time-out. Once a read has hung, all later reads return their default at once."""

    def __init__(self) -> None:
        self.hung_path = ""

    def read[T](self, path: Path, how: Callable[[Path], T], default: T) -> T:
        try:
            return default if self.hung_path else unless_hung(lambda: how(path))
        except TimeoutError:
            self.hung_path = str(path)
            return default


def read_machine() -> Machine:
    disk = _Disk()
    return replace(_read_machine(disk), hung_path=disk.hung_path)


def with_own_process(machine: Machine, process: OwnProcess) -> Machine:
    """Returns `machine` with the node name, servers and root CA of a server or agent that has no unit.

    They come from the process's command line and its data directory.
    """
    disk = _Disk()
    folder = process.data_dir
    saved: Json = {}
    if folder:
        file = folder / ("membership.json" if process.role == "agent" else "keys/servers.join")
        saved = disk.read(file, _parse_file, saved)
    port = int(given) if (given := process.flag("--https-port")).isdecimal() else HTTPS_PORT
    listed = saved.get("https_addresses") or _at_port(_https_servers(saved.get("Servers")), port)
    return replace(
        machine,
        name=str(saved.get("node") or process.flag("--node-name") or machine.name),
        servers=tuple(listed),
        root_pem=saved.get("registry_ca_pem") or saved.get("ServerCAPEM", ""),
        hung_path=machine.hung_path or (disk.hung_path and process.flag("--data-dir")),
    )


def _read_machine(disk: _Disk) -> Machine:
    names = state.weft_units()
    with ThreadPoolExecutor() as threads:
        units = {
            unit_state.unit.removesuffix(".service"): unit_state
            for unit_state in threads.map(state.state_of, names)
        }
    set_up = (unit for unit in (SERVER, AGENT) if _is_set_up(disk, unit))
    disabled = "" if units.keys() & {SERVER, AGENT} else next(set_up, "")
    if not units:
        return Machine(
            default_node_name(socket.gethostname()), disabled=disabled, disks=_disk_space(disk, units)
        )
    own = SERVER if SERVER in units else AGENT

    def parse(path: Path) -> Json:
        return disk.read(path, _parse_file, {})

    # The settings come first, because the state is more likely to be on a disk that hangs.
    settings = parse(_settings_file(own))
    own_root = disk.read(SETTINGS / "server/ca.pem", _read_text, "") if SERVER in units else ""
    given = parse(SETTINGS / "server/servers.join") if own == SERVER else {}
    tokens = disk.read(SETTINGS, lambda _: _read_tokens(units), dict[str, str]())
    membership = parse(STATE / AGENT / "membership.json") if AGENT in units else {}
    secrets = (parse(STATE / SERVER / "keys/servers.join") or given) if own == SERVER else {}
    name = membership.get("node") or settings.get("node_name") or default_node_name(socket.gethostname())
    own_server = ""
    if own == SERVER:
        port = settings.get("https_port", HTTPS_PORT)
        own_server = join_host_port(str(settings.get("advertise") or settings.get("bind", "127.0.0.1")), port)
        peers = [*_https_servers(secrets.get("Servers")), *_https_servers(settings.get("retry_join"))]
        servers = _at_port(peers, port)
        servers = [own_server, *servers] if settings else servers
    else:
        servers = membership.get("https_addresses") or [
            _normalize_server(server) for server in _https_servers(settings.get("server"))
        ]
    return Machine(
        name=str(name),
        units=units,
        settings=settings,
        own_server=own_server,
        servers=tuple(dict.fromkeys(servers)),
        root_pem=own_root or secrets.get("ServerCAPEM") or membership.get("registry_ca_pem", ""),
        has_own_keys=not own_root,
        moved_to=_guess_new_address(settings.get("bind")) if own == SERVER else "",
        disabled=disabled,
        gateways={
            unit: parse_env_file(disk.read(token_file(unit).with_suffix(".env"), _read_text, ""))
            for unit in units
            if "gateway@" in unit
        },
        tokens=tokens,
        disks=_disk_space(disk, units),
    )


def _settings_file(unit: str) -> Path:
    return SETTINGS / f"{unit.removeprefix('weft-')}.toml"


def _is_set_up(disk: _Disk, unit: str) -> bool:
    return bool(disk.read(_settings_file(unit), _read_text, "")) and state.state_of(unit).is_installed


def is_local_address(host: str) -> bool:
    try:
        with _udp_socket(host) as probe:
            probe.bind((host, 0))
    except OSError, UnicodeError, TypeError:
        return False
    return True


def _guess_new_address(bind: object) -> str:
    """Guesses this machine's new address if it has lost the address `bind`. Otherwise returns "". The guess
    is the source address of the route to `bind`. No packet is sent."""
    if not isinstance(bind, str) or is_local_address(bind):
        return ""
    try:
        with _udp_socket(bind) as probe:
            probe.connect((bind, HTTPS_PORT))
            return str(probe.getsockname()[0])
    except OSError, UnicodeError, TypeError:
        return ""


def _udp_socket(host: str) -> socket.socket:
    return socket.socket(address_family(host), socket.SOCK_DGRAM)


def token_file(unit: str) -> Path:
    if unit == AGENT:
        return SETTINGS / "names.token"
    template, _, instance = unit.partition("@")
    return SETTINGS / TOKEN_FOLDERS[template] / f"{instance}.token"


def _read_tokens(units: Mapping[str, UnitState]) -> dict[str, str]:
    tokens = {AGENT: token} if AGENT in units and (token := _read_text(token_file(AGENT))) else {}
    for unit in (unit for unit in units if unit.partition("@")[0] in TOKEN_FOLDERS):
        try:
            tokens[unit] = token_file(unit).read_text(errors="replace").strip()
        except FileNotFoundError:
            tokens[unit] = ""
        except OSError:
            continue
    return tokens


def _disk_space(disk: _Disk, units: Mapping[str, UnitState]) -> dict[str, Space]:
    """Returns the space of each file system with Weft's state. Without root, only /var/lib is visible."""
    by_device: dict[int, tuple[str, Space]] = {}
    for path in [STATE / unit.partition("@")[0] for unit in units] + [STATE]:
        if space := disk.read(path, disk_space, None):
            by_device.setdefault(
                disk.read(path, lambda directory: directory.stat().st_dev, 0), (str(path), space)
            )
    return dict(by_device.values())


def _at_port(servers: list[object], port: int) -> list[str]:
    """Returns the servers' addresses with the port replaced by the HTTPS `port`.

    A join file has gRPC addresses. Doctor assumes that all servers have the same HTTPS port.
    """
    return [join_host_port(host_of(_normalize_server(server)), port) for server in servers]


def _normalize_server(server: object) -> str:
    text = str(server).removeprefix("https://")
    has_port = text.count(":") == 1 or "]:" in text
    return text if has_port else join_host_port(text.strip("[]"), HTTPS_PORT)


def _https_servers(value: object) -> list[object]:
    return (
        [server for server in value if not str(server).startswith("http://")]
        if isinstance(value, list)
        else []
    )


def _parse_file(path: Path) -> Json:
    """Parses a TOML or JSON file. Returns {} if it is damaged; doctor then shows the unit's own error."""
    try:
        document = tomllib.loads(_read_text(path)) if path.suffix == ".toml" else json.loads(_read_text(path))
    except ValueError:
        return {}
    return document if isinstance(document, dict) else {}


def _read_text(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""
