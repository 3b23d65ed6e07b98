"""The process of `weft-ports.service`, which keeps the ports of all `weft-service@` units closed.

Root says which those are, in a file for each instance's key. An instance's supervisor may only open its own
ones, for permissive mode. It sends a datagram `[key, open ports or null, gates]`, and gets its `Closure`.
To have its own listeners guarded, it sends `[key, users]` with those sockets, and gets `Guarded`.
"""

import array
import contextlib
import json
import os
import re
import select
import socket
import struct
import sys
import time
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import Any, NoReturn

from weft.host import systemd
from weft.kernel.errors import EnvironmentProblem

from .firewall import Closure, Firewall, Gate
from .user_rule import Guarded, UserRule

UNIT = "weft-ports.service"
FIREWALL = "units"
SOCKET = Path("/run/weft-ports/socket")
PROXY_DROP_IN = "weft-proxy.conf"  # of a service's unit; it names the socket of its shared proxy
RESTORE_S = 1.0  # how soon a flushed table returns
ANSWER_S = 2.0
MESSAGE_BYTES_MAX = 16 * 1024
SOCKETS_MAX = 253  # in one message; the kernel's limit
UID_MAX = 2**32 - 2

_SERVICES = Path("/run/weft-service")  # each unit's user owns a folder there
_UNITS = Path("/etc/systemd/system")
_SENDER = struct.Struct("3i")  # pid, uid, gid
_ATTACHED_BYTES = socket.CMSG_SPACE(_SENDER.size) + socket.CMSG_SPACE(4 * SOCKETS_MAX)
_SILENT = f"{UNIT} does not answer"
_START = f"import sys; sys.path.append(sys.argv[1]); from {__name__} import main; main()"


def ask(key: str, open_ports: Collection[int] | None = None, gates: Collection[Gate] = ()) -> Closure:
    """Has the holder read the instance's file again, and returns once the kernel obeys it.

    Without `open_ports`, the last ports and gates stay open. Without an answer, the result has no ports.
    """
    try:
        ports, problem = _exchange([key, None if open_ports is None else sorted(open_ports), sorted(gates)])
    except OSError:
        return Closure(problem=_SILENT)
    return Closure(frozenset(ports), problem)


def admit_only(key: str, users: frozenset[int], sockets: Sequence[socket.socket]) -> Guarded:
    """Has the holder do `UserRule.admit_only`, for at least one socket and at most SOCKETS_MAX."""
    try:
        return Guarded(*_exchange([key, sorted(users)], sockets))
    except OSError:
        return Guarded(problem=_SILENT)


def _exchange(request: object, sockets: Sequence[socket.socket] = ()) -> Any:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as holder:
        holder.settimeout(ANSWER_S)
        holder.bind("")
        holder.connect(str(SOCKET))
        socket.send_fds(holder, [json.dumps(request).encode()], [it.fileno() for it in sockets])
        return json.loads(holder.recv(MESSAGE_BYTES_MAX))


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
        self._gates: dict[str, frozenset[Gate]] = {}
        self._firewall: Firewall | None = None
        self._user_rule: UserRule | None = None
        self._problem = ""
        with contextlib.suppress(EnvironmentProblem):
            self._firewall = Firewall(FIREWALL)
            if closed := self._firewall.closed():  # by the last process, so the others are permissive
                self._open = {key: ports - closed for key, ports in self._ports.items()}
                gates = self._firewall.gates()
                self._gates = {key: self._own_gates(key, gates) for key in self._ports}

    def load(self) -> None:
        """A port that two instances have is open only if both want that."""
        closed = (ports.difference(self._open.get(key, ())) for key, ports in self._ports.items())
        try:
            self._firewall = self._firewall or Firewall(FIREWALL)
            self._firewall.close_only(frozenset().union(*closed), frozenset().union(*self._gates.values()))
            self._problem = ""
        except EnvironmentProblem as error:
            if str(error) != self._problem:
                print(f"weft: failed to close ports: {error}", file=sys.stderr)
            self._problem = str(error)
        with contextlib.suppress(EnvironmentProblem):  # the supervisors log that
            self._own_user_rule().load()

    def answer(self, message: bytes, user_id: int, sockets: Sequence[socket.socket] = ()) -> bytes:
        """Raises ValueError, TypeError or OSError for a message that is malformed, or not the sender's."""
        key, numbers, *gates = json.loads(message)
        if "/" in key or user_id not in _users_of(key):
            raise ValueError(key)
        return json.dumps(
            self._admit_only(numbers, sockets) if sockets else self._open_only(key, numbers, *gates)
        ).encode()

    def _admit_only(self, users: list[int], sockets: Sequence[socket.socket]) -> Guarded:
        if not all(
            type(uid) is int and 0 <= uid <= UID_MAX for uid in users
        ):  # they become part of a command
            raise ValueError(users)
        try:
            return self._own_user_rule().admit_only(frozenset(users), sockets)
        except EnvironmentProblem as error:
            return Guarded(problem=str(error))

    def _own_user_rule(self) -> UserRule:
        self._user_rule = self._user_rule or UserRule(FIREWALL)
        return self._user_rule

    def _open_only(
        self, key: str, open_ports: list[int] | None, gates: Iterable[tuple[str, int]] = ()
    ) -> tuple[list[int], str]:
        before = self._ports.get(key), self._open.get(key), self._gates.get(key)
        self._ports[key] = read_ports(self._folder / key)
        if open_ports is not None:
            self._gates[key] = self._own_gates(key, [Gate.of(str(host), port) for host, port in gates])
            self._open[key] = frozenset(open_ports)
        if (self._ports[key], self._open.get(key), self._gates.get(key)) != before:
            self.load()
        return sorted(self._ports[key]), self._problem

    def _own_gates(self, key: str, gates: Iterable[Gate]) -> frozenset[Gate]:
        return frozenset(gate for gate in gates if gate.port in self._ports[key])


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
    with (
        contextlib.suppress(OSError, ValueError, TypeError, OverflowError, RecursionError),
        contextlib.ExitStack() as stack,
    ):
        message, attached, _, address = server.recvmsg(MESSAGE_BYTES_MAX, _ATTACHED_BYTES)
        by_kind = {kind: data for _, kind, data in attached}
        descriptors = array.array("i", by_kind.get(socket.SCM_RIGHTS, b""))
        for descriptor in descriptors:
            stack.callback(os.close, descriptor)
        sockets = []
        for descriptor in descriptors:
            sockets.append(socket.socket(fileno=descriptor))
            stack.callback(sockets[-1].detach)
        user_id = _SENDER.unpack(by_kind[socket.SCM_CREDENTIALS])[1]
        answer = holder.answer(message, user_id, sockets)
        stack.close()  # first, or the listeners could outlast their supervisor
        server.sendto(answer, address)
