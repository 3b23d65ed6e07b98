"""A sidecar's interface to its supervisor, which registers the instance and owns the process."""

from pathlib import Path
from typing import Protocol

from weft.host.private_socket import PrivateSocket
from weft.identity.credential import Credential
from weft.protocol.rows import Rows

from ..config.snapshot import Snapshot
from .sockets import Sockets


class Supervisor(Protocol):
    """It owns the process: signals, systemd, the ready file, and the start of a successor."""

    @property
    def credential(self) -> Credential:
        """With the newest addresses of the servers."""

    @property
    def rows(self) -> Rows | None:
        """Those of mesh discovery, or None without it."""

    async def save_roots(self, pem: str) -> bool:
        """Puts the servers' new roots into the credential. Returns whether the next start will have them."""

    def handover_socket(self, state_dir: Path) -> PrivateSocket: ...

    async def before_takeover(self) -> None:
        """The handover socket must take its place now, because the predecessor counts the later ones."""

    def lend(self, sockets: Sockets) -> None:
        """Adds the last sidecar's sockets, just before the listeners start. Only the first call counts."""

    async def on_snapshot(self, snapshot: Snapshot) -> None:
        """The sidecar serves this configuration, and confirms it once this returns."""

    def on_serving(self, admin_address: str) -> None: ...

    def take_back(self) -> None:
        """Takes the sockets that are `kept`, because the sidecar stops accepting. It may be called again."""
