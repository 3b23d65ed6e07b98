"""The process of `weft-ports.service`, which keeps the ports of all `weft-service@` units closed.

Root says which those are, in a file for each instance's key. An instance's supervisor may only open its own
ones, for permissive mode. It sends a datagram `[key, open ports or null]`, and gets its `Closure`.
"""

import contextlib
import json
import os
import re
import select
import socket
import struct
import sys
import time
from collections.abc import Collection
from pathlib import Path
from typing import NoReturn

from weft.host import systemd
from weft.kernel.errors import EnvironmentProblem

from .firewall import Closure, Firewall

UNIT = "weft-ports.service"
FIREWALL = "units"
SOCKET = Path("/run/weft-ports/socket")
PROXY_DROP_IN = "weft-proxy.conf"  # of a service's unit; it names the socket of its shared proxy
RESTORE_S = 1.0  # how soon a flushed table returns
ANSWER_S = 2.0
MESSAGE_BYTES_MAX = 16 * 1024

_SERVICES = Path("/run/weft-service")  # each unit's user owns a folder there
_UNITS = Path("/etc/systemd/system")
_SENDER = struct.Struct("3i")  # pid, uid, gid
_START = f"import sys; sys.path.append(sys.argv[1]); from {__name__} import main; main()"


def ask(key: str, open_ports: Collection[int] | None = None) -> Closure:
    """Has the holder read the instance's file again, and returns once the kernel obeys it.

    Without `open_ports`, the last ones stay open. Without an answer, the result has no ports.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as holder:
        holder.settimeout(ANSWER_S)
        try:
            holder.bind("")
            holder.connect(str(SOCKET))
            holder.send(json.dumps([key, None if open_ports is None else sorted(open_ports)]).encode())
            ports, problem = json.loads(holder.recv(MESSAGE_BYTES_MAX))
        except OSError:
            return Closure(problem=f"{UNIT} does not answer")
    return Closure(frozenset(ports), problem)


def read_ports(file: Path) -> frozenset[int]:
    """Returns the ports in an instance's file, or none without it."""
    try:
        numbers = map(int, re.findall(rb"\b[0-9]{1,5}\b", file.read_bytes()))
    except OSError:
        return frozenset()
    return frozenset(port for port in numbers if 0 < port < 65536)


class Holder:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._ports = {file.name: read_ports(file) for file in folder.glob("[!.]*")}
        self._open: dict[str, frozenset[int]] = {}
        self._firewall: Firewall | None = None
        self._problem = ""
        with contextlib.suppress(EnvironmentProblem):
            self._firewall = Firewall(FIREWALL)
            if closed := self._firewall.closed():  # by the last process, so the others are permissive
                self._open = {key: ports - closed for key, ports in self._ports.items()}

    def load(self) -> None:
        """A port that two instances have is open only if both want that."""
        closed = (ports.difference(self._open.get(key, ())) for key, ports in self._ports.items())
        try:
            self._firewall = self._firewall or Firewall(FIREWALL)
            self._firewall.close_only(frozenset().union(*closed))
            self._problem = ""
        except EnvironmentProblem as error:
            if str(error) != self._problem:
                print(f"weft: failed to close ports: {error}", file=sys.stderr)
            self._problem = str(error)

    def answer(self, message: bytes, user_id: int) -> bytes:
        """Raises ValueError or TypeError for a message that is malformed, or not the sender's to send."""
        key, open_ports = json.loads(message)
        if "/" in key or user_id not in _users_of(key):
            raise ValueError(key)
        before = self._ports.get(key), self._open.get(key)
        self._ports[key] = read_ports(self._folder / key)
        if open_ports is not None:
            self._open[key] = frozenset(open_ports)
        if (self._ports[key], self._open.get(key)) != before:
            self.load()
        return json.dumps([sorted(self._ports[key]), self._problem]).encode()


def _users_of(key: str) -> set[int]:
    """Root, the user of the instance's unit, and that of its shared proxy."""
    users = {0}
    with contextlib.suppress(OSError):
        users.add((_SERVICES / key).stat().st_uid)
        drop_in = (_UNITS / f"weft-service@{key}.service.d" / PROXY_DROP_IN).read_text()
        users.update(Path(folder).stat().st_uid for folder in re.findall(r"=(/\S+)\.sock$", drop_in, re.M))
    return users


def become_holder(folder: Path) -> NoReturn:
    """Executes a fresh Python, which has loaded nothing else."""
    root = str(Path(__file__).parents[2])
    os.execv(sys.executable, [sys.executable, "-IS", "-c", _START, root, str(folder), "weft", *sys.argv[1:]])


def main() -> NoReturn:
    holder = Holder(Path(sys.argv[2]))
    holder.load()
    server = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    SOCKET.unlink(missing_ok=True)
    server.bind(str(SOCKET))
    SOCKET.chmod(0o666)
    server.setblocking(False)
    systemd.notify("READY=1")
    while True:
        ends = time.monotonic() + RESTORE_S
        while (pause_s := ends - time.monotonic()) > 0:
            if select.select([server], [], [], pause_s)[0]:
                _answer_next(server, holder)
        holder.load()
        systemd.notify("WATCHDOG=1")


def _answer_next(server: socket.socket, holder: Holder) -> None:
    with contextlib.suppress(OSError, ValueError, TypeError, RecursionError):
        message, [(_, _, sender)], _, address = server.recvmsg(
            MESSAGE_BYTES_MAX, socket.CMSG_LEN(_SENDER.size)
        )
        server.sendto(holder.answer(message, _SENDER.unpack(sender)[1]), address)
