"""How one sidecar process is run; every field is a flag of `weft sidecar`."""

from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from weft.kernel.addresses import is_loopback_ip, parse_address
from weft.kernel.errors import ConfigError

WORKERS_MAX = 64  # a worker takes about 50 MB; a service that needs more should add instances
DRAIN_TIMEOUT_S_MAX = 3600.0  # a longer drain is pointless: a stream that lasts an hour may never end


class MetricsEndpoint(NamedTuple):
    """Where the application serves its own metrics, on loopback."""

    port: int
    path: str


@dataclass(frozen=True, slots=True)
class SidecarConfig:
    """The command-line options of `weft sidecar`.

    `registry` overrides the server addresses in the credential. `admin_port` 0 picks a free port.
    """

    credential: Path | None = None  # None under a supervisor, which holds it
    registry: tuple[str, ...] = ()
    admin_host: str = "127.0.0.1"
    admin_port: int = 0
    state_dir: Path | None = None
    ready_file: Path | None = None
    drain_timeout_s: float = 30.0
    takeover: bool = False
    linger_s: float = 0.0  # for the process that this one replaces
    workers: int = 1
    catches_catalog: bool = False
    log_level: str = "info"  # passed to the workers; this process has already set its own
    log_format: str = "auto"
    app_metrics: MetricsEndpoint | None = None
    upstream_users: frozenset[int] = frozenset()  # the uids that may use the upstreams' ports; none: all

    def __post_init__(self) -> None:
        if not 0 <= self.drain_timeout_s <= DRAIN_TIMEOUT_S_MAX:
            raise ConfigError(f"--drain-timeout: must be 0 to {DRAIN_TIMEOUT_S_MAX:.0f} seconds")
        if not 1 <= self.workers <= WORKERS_MAX:
            raise ConfigError(f"--workers: must be 1 to {WORKERS_MAX}")
        if self.takeover and self.state_dir is None:
            raise ConfigError("--takeover: requires the --state-dir of the sidecar to be replaced")


def parse_registry(text: str) -> str:
    """Validates a `host:port` value of --registry, and returns it. Raises ConfigError."""
    _, port = split_address("--registry", text)
    if port == 0:
        raise ConfigError(f"--registry {text!r}: port 0 is not valid; specify the registry's gRPC port")
    return text


def parse_admin_address(text: str) -> tuple[str, int]:
    """Host and port of --admin-address. Raises ConfigError."""
    host, port = split_address("--admin-address", text)
    if not is_loopback_ip(host):
        # The admin port reveals the topology, and has no authentication.
        raise ConfigError(
            f"--admin-address {text!r}: must be a loopback IP, as the port has no access control"
        )
    return host, port


def split_address(flag: str, text: str) -> tuple[str, int]:
    """Parses `host:port` or `[IPv6]:port`. Raises a ConfigError that names `flag`."""
    try:
        return parse_address(text, lowest_port=0)
    except ValueError:
        raise ConfigError(f"{flag} {text[:80]!r}: must be host:port, as in 127.0.0.1:8502") from None
