"""The application of each service: it answers HTTP/1.1, and keeps calling its upstreams.

It judges two invariants by itself:

- `abandoned`: a request that no sidecar had read when its client closed reaches no application.
- `application`: `weft run` gives it the unit's limit of files, and stops it only when the unit stops. No
  fault and no revocation is an excuse.
"""

import signal
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from ..system.kernel import FILES_LIMIT, KERNEL, Process
from ..system.sockets import is_unread
from .hosts import RunApplication, Unit

if TYPE_CHECKING:
    from .cluster import Cluster

PAUSE_S = 0.5  # between two calls to one upstream, on average
BUSY_RATE = 10  # calls a second from one service to a busy one
TIMEOUT_S = 5.0


class Flaw(NamedTuple):
    """How an application answers a share of its calls. Its health check passes all the same."""

    status: int = 200
    delay_s: float = 0.0
    share: float = 1.0

    def __str__(self) -> str:
        return f"answers {self.share:.0%} of its calls with {self.status}, after {self.delay_s:g} s"


NO_FLAW = Flaw()


@dataclass(eq=False)
class Instance:
    """Its application behaves as these fields say, which the operations change."""

    cluster: Cluster = field(repr=False)
    service: str
    id: str
    port: int
    upstreams: dict[str, int]  # the local port of each
    sidecar: Unit = field(init=False, repr=False)  # with its supervisor
    application: Unit | RunApplication = field(init=False, repr=False)
    version: str = "v1"
    flaw: Flaw = NO_FLAW
    is_run: bool = False  # by `weft run`
    is_in_maintenance: bool = False  # or it may be, after a command that failed

    def __str__(self) -> str:
        return self.id

    @property
    def host(self):
        return self.sidecar.host


@dataclass(eq=False)
class Call:
    caller: Instance
    service: str
    began: float
    ended: float = 0.0
    reached: Instance | None = None
    status: int = 0
    problem: str = ""  # the reason of a sidecar, or the error of the socket

    def __str__(self) -> str:
        result = " ".join(str(it) for it in (self.status, self.problem) if it)
        reached = f" at {self.reached}" if self.reached else ""
        return f"{self.caller} -> {self.service} at {self.began:.1f} s: {result}{reached}"


class Application:
    """The program. `on_call` gets each call once it has ended."""

    def __init__(self, on_call: Callable[[Call], None], check: Callable[[object, str, str], None]) -> None:
        self.instances: dict[str, Instance] = {}
        self.busy: list[str] = []  # services that get more calls, which do not wait for each other
        self.written = set[str]()  # services that get POSTs, whose loss no retry hides
        self.timeouts_s: dict[str, float] = {}  # of the calls to some services, instead of TIMEOUT_S
        self._on_call = on_call
        self._open: dict[bytes, Call] = {}
        self._check = check
        self._abandoned: dict[bytes, Call] = {}
        self._count = 0

    def main(self, arguments: list[str]) -> None:
        instance = self.instances[arguments[0]]
        if instance.is_run:
            self._watch_runner(instance, KERNEL.process)
        for service in instance.upstreams:
            threading.Thread(target=self._keep_calling, args=(instance, service)).start()
        with socket.create_server(("127.0.0.1", instance.port)) as listener:
            while True:
                threading.Thread(target=self._serve, args=(instance, listener.accept()[0])).start()

    def _watch_runner(self, instance: Instance, process: Process) -> None:
        unit = instance.sidecar

        def on_exit() -> None:
            is_unasked = unit.stopped is not process.parent and process.exit_code == -signal.SIGTERM
            self._check(not is_unasked, "application", f"{unit} has stopped its application")

        is_own = process.files_limit == unit.files_limit
        self._check(is_own, "application", f"{instance} may open {process.files_limit[0]} files")
        process.files_limit = FILES_LIMIT
        process.at_exit.callback(KERNEL.after, 0, on_exit)
        instance.application.process = process

    def _serve(self, instance: Instance, connection: socket.socket) -> None:
        with connection, suppress(OSError):
            while head := _read_head(connection):
                status = 200
                number = _field(head, b"x-call")
                late = self._abandoned.get(number)
                self._check(not late, "abandoned", f"{instance} gets a call whose client had gone: {late}")
                if call := self._open.get(number):
                    call.reached = instance
                    flaw = instance.flaw if KERNEL.draw.random() < instance.flaw.share else NO_FLAW
                    status = flaw.status
                    time.sleep(flaw.delay_s + 0.002)
                connection.sendall(b"HTTP/1.1 %d X\r\ncontent-length: 0\r\n\r\n" % status)

    def _keep_calling(self, instance: Instance, service: str) -> None:
        idle: list[socket.socket] = []
        while True:
            if service in self.busy:
                replicas = len(instance.cluster.instances_of(instance.service)) or 1
                time.sleep(KERNEL.draw.uniform(0, 2 * replicas / BUSY_RATE))
                threading.Thread(target=self._call, args=(instance, service, idle)).start()
            else:
                time.sleep(KERNEL.draw.uniform(0, 2 * PAUSE_S))
                self._call(instance, service, idle)

    def _call(self, instance: Instance, service: str, idle: list[socket.socket]) -> None:
        self._count += 1
        self._open[number := b"%d" % self._count] = call = Call(instance, service, KERNEL.now)
        connection = idle.pop() if idle else None
        try:
            if connection is None or _is_closed(connection):
                connection = socket.create_connection(("127.0.0.1", instance.upstreams[service]), TIMEOUT_S)
            connection.settimeout(self.timeouts_s.get(service, TIMEOUT_S))
            host = service.partition("@")[0].encode()
            method = b"POST" if service in self.written else b"GET"
            fields = b"host: %s\r\nx-call: %s\r\ncontent-length: 0\r\n" % (host, number)
            connection.sendall(b"%s /work HTTP/1.1\r\n%s\r\n" % (method, fields))
            if not (head := _read_head(connection)):
                raise ConnectionResetError("closed without an answer")
            call.status, call.problem = int(head[9:12]), _field(head, b"x-weft-reason").decode()
        except OSError as error:
            call.problem = str(error)
        if call.status == 200:
            idle.append(connection)
        elif connection:
            if is_unread(connection):
                self._abandoned[number] = call
            connection.close()  # it may hold the rest of a body
        call.ended = KERNEL.now
        self._on_call(self._open.pop(number))


def _read_head(connection: socket.socket) -> bytes:
    """Returns b"" if the connection ends before the head does."""
    head = b""
    while b"\r\n\r\n" not in head:
        if not (more := connection.recv(65536)):
            return b""
        head += more
    return head


def _field(head: bytes, name: bytes) -> bytes:
    return head.lower().partition(b"\r\n%s: " % name)[2].partition(b"\r\n")[0]


def _is_closed(connection: socket.socket) -> bool:
    """As a pool checks an idle connection before it uses it."""
    try:
        connection.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return False
    except OSError:
        pass
    connection.close()
    return True
