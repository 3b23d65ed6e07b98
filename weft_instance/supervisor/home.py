"""A supervisor's access to its process and to systemd: signals, notifications and sockets."""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from sidecar.lifecycle.successor import Successor
from weft.host import memory, shared_network, systemd
from weft.host.private_socket import PrivateSocket, control_socket, handover_socket
from weft.host.programs import installed_command

from ..runner.application import FORWARDED
from ..runner.held_sockets import HeldSockets
from .plan import PROXY_FILE
from .stored_sockets import Changes, store_in_systemd, stored_by_systemd

UNIT_STATES = "weft-service"  # the folder with the state directory of each such unit


class Home:
    """A process that has only this instance. `weft_instance/shared/` overrides it for a shared proxy."""

    proxy = ""  # the name of the shared proxy

    def __init__(self, obstacle: str = "") -> None:
        self.obstacle = obstacle  # why the instance is not in the shared proxy that its unit names
        self.user_id = os.geteuid()
        self.has_store = systemd.has_store()  # it runs under Weft's unit

    def unit_key(self, state_dir: Path | None) -> str:
        """The instance's key under `weft-service@`, or "" elsewhere."""
        return state_dir.name if state_dir and (self.proxy or state_dir.parent.name == UNIT_STATES) else ""

    def on_signals(self, handle: Callable[[int], None], evict: Callable[[float], None]) -> None:
        """`evict` ends the supervisor within so many seconds, and leaves the instance to the next one."""
        for number in (signal.SIGINT, signal.SIGTERM, *FORWARDED):
            asyncio.get_running_loop().add_signal_handler(number, handle, number)

    async def watch_network(self) -> None:
        """Raises NetworkLost."""
        await shared_network.watch()

    def notify(self, *lines: str) -> None:
        systemd.notify(*lines)

    async def feed_watchdog(self) -> None:
        await systemd.feed_watchdog()

    def stored(self) -> HeldSockets:
        """The upstreams' sockets that have outlasted the last process."""
        return stored_by_systemd()

    def store(self, changes: Changes) -> None:
        store_in_systemd(changes)

    def control_socket(self, state_dir: Path) -> PrivateSocket:
        return control_socket(state_dir)

    def handover_socket(self, state_dir: Path) -> PrivateSocket:
        return handover_socket(state_dir)

    async def before_takeover(self) -> None:
        """Here the handover socket takes its place by listening."""

    def on_claimed(self, state_dir: Path) -> None:
        """Called once the instance and its state directory are ours."""
        with contextlib.suppress(OSError):
            (state_dir / PROXY_FILE).unlink()

    def on_in_service(self) -> None:
        memory.trim_after_startup()

    def successor(self) -> Successor:
        return Successor([*installed_command(), *sys.argv[1:]])

    async def hand_to(self, pid: int, proxy: str) -> None:
        """Makes the successor the unit's main process. Its instance is in the shared `proxy`, if any."""
        systemd.notify(f"MAINPID={pid}")
