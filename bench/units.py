"""Does for `weft-service@` and `weft-proxy@` what systemd would, without root and without a sandbox."""

import os
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from . import procfs
from .errors import NotReady

READY_S = 120.0
_POLL_S = 0.02
_WITH_LISTEN_PID = 'export LISTEN_PID=$$; exec "$@"'
_MOVE_DESCRIPTORS = """
import fcntl, os, sys
copies = [fcntl.fcntl(int(word), fcntl.F_DUPFD_CLOEXEC, 1000) for word in sys.argv[1].split()]
os.closerange(3, 1000)
for number, copy in enumerate(copies, 3):
    os.dup2(copy, number)
os.execvp(sys.argv[2], sys.argv[2:])
"""


class Unit:
    """Follows the main process by its notifications. The unit's processes are those of its sessions."""

    def __init__(
        self, name: str, command: Sequence[str], folder: Path, stdin: int = subprocess.DEVNULL
    ) -> None:
        self.name = name
        self.command = list(command)
        self.variables: dict[str, str] = {}
        self.log = folder / f"{name}.log"
        self.pid = 0  # of the main process
        self.starts = 0
        self.is_ready = False
        self.status = ""
        self.stored: list[tuple[str, int]] = []
        self._stdin = stdin
        self._process: subprocess.Popen[bytes] | None = None
        self.notices = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.notices.bind("")
        self.notices.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)

    @property
    def environment(self) -> dict[str, str]:
        address = "@" + self.notices.getsockname()[1:].decode()
        return {**os.environ, "NOTIFY_SOCKET": address, "FDSTORE": "4096", **self.variables}

    @property
    def pids(self) -> list[int]:
        return procfs.session(self._process.pid) if self._process else []

    def launch(self) -> None:
        self.kill_all()
        names, descriptors = [name for name, _ in self.stored], [its for _, its in self.stored]
        passing = {"LISTEN_FDS": str(len(names)), "LISTEN_FDNAMES": ":".join(names)}
        command = ["sh", "-c", _WITH_LISTEN_PID, "sh", *self.command]
        if names:
            command = ["python3", "-ISc", _MOVE_DESCRIPTORS, " ".join(map(str, descriptors)), *command]
        self.is_ready = False
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                command,
                stdin=self._stdin,
                stdout=log,
                stderr=log,
                env=self.environment | passing,
                pass_fds=descriptors,
                start_new_session=True,
            )
        self.pid = self._process.pid
        self.starts += 1

    def take_notice(self) -> None:
        text, control, _, _ = self.notices.recvmsg(4096, 4096, socket.MSG_CMSG_CLOEXEC)
        numbers = {kind: memoryview(data).cast("i").tolist() for _, kind, data in control}
        passed = numbers.get(socket.SCM_RIGHTS, [])
        said = dict(line.split("=", 1) for line in text.decode().splitlines())
        if numbers[socket.SCM_CREDENTIALS][0] != self.pid:
            said = {}
        self.pid = int(said.get("MAINPID", self.pid))
        self.is_ready |= "READY" in said
        self.status = said.get("STATUS", self.status)
        if "FDSTOREREMOVE" in said:
            self.empty_store(said["FDNAME"])
        for descriptor in passed:
            if "FDSTORE" in said:
                self.stored.append((said["FDNAME"], descriptor))
            else:
                os.close(descriptor)

    def empty_store(self, only: str = "") -> None:
        for name, descriptor in list(self.stored):
            if only in ("", name):
                self.stored.remove((name, descriptor))
                os.close(descriptor)

    @property
    def exit_code(self) -> int | None:
        """The main process's; that of a successor is not known, and counts as a failure."""
        if self._process is None or procfs.is_alive(self.pid):
            return None
        return self._process.poll() if self._process.pid == self.pid else 1

    def kill_all(self) -> None:
        if self._process is not None:
            for pid in self.pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self._process.wait()
            self._process = None

    def wait_until(self, holds: Callable[[], object], what: str) -> None:
        """Raises NotReady."""
        ends = time.monotonic() + READY_S
        while not holds():
            if time.monotonic() > ends:
                raise NotReady(f"{self.name} took too long until {what}: {self.log.read_text()[-2000:]}")
            time.sleep(_POLL_S)


class Units:
    """A thread starts a proxy when its socket is asked, and any unit again that has failed."""

    def __init__(self, weft: Sequence[str], folder: Path) -> None:
        self.weft = list(weft)
        self.folder = folder
        self.proxies: dict[str, Unit] = {}
        self.services: dict[str, Unit] = {}
        self._listeners: dict[str, socket.socket] = {}
        self._wanted: set[Unit] = set()  # these are started again
        self._changing = threading.Lock()
        self._is_closed = False
        self._thread = threading.Thread(target=self._manage)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._thread.join()
        for unit in self._all():
            unit.kill_all()
            unit.empty_store()
            unit.notices.close()
        for listener in self._listeners.values():
            listener.close()

    def state_dir(self, key: str) -> Path:
        return self.folder / "lib/weft-service" / key

    def define(self, key: str, proxy: str, variables: Mapping[str, str]) -> Unit:
        """`proxy` is "" for a process of its own."""
        (self.folder / "run/weft-service" / key).mkdir(parents=True, exist_ok=True)
        command = [*self.weft, "sidecar", "--service", key, "--state-dir", str(self.state_dir(key))]
        unit = Unit(key, command, self.folder)
        unit.variables |= variables
        with self._changing:
            self.services[key] = unit
        self.assign(key, proxy)
        return unit

    def assign(self, key: str, proxy: str) -> None:
        runtime = self.folder / "run/weft-proxy" / proxy
        self.services[key].variables["WEFT_PROXY_SOCKET"] = proxy and f"{runtime}.sock"
        if proxy and proxy not in self.proxies:
            runtime.mkdir(parents=True)
            listener = socket.create_server(f"{runtime}.sock", family=socket.AF_UNIX)
            state = self.folder / "lib/weft-proxy" / proxy
            command = [*self.weft, "unit", "serve-proxy", str(state), str(runtime)]
            with self._changing:
                self._listeners[proxy] = listener
                self.proxies[proxy] = Unit(f"proxy-{proxy}", command, self.folder, listener.fileno())

    def start(self, *keys: str) -> None:
        """Returns once they are ready. Raises NotReady."""
        units = [self.services[key] for key in keys]
        with self._changing:
            for unit in units:
                unit.launch()
            self._wanted.update(units)
        for unit in units:
            unit.wait_until(lambda unit=unit: unit.is_ready, "it was ready")  # type: ignore[misc]

    def stop(self, key: str, *, keeps_store: bool = False) -> int | None:
        unit = self.services[key]
        with self._changing:
            self._wanted.discard(unit)
        with suppress(ProcessLookupError):
            os.kill(unit.pid, signal.SIGTERM)
        unit.wait_until(lambda: unit.exit_code is not None, "it had stopped")
        with self._changing:
            code = unit.exit_code
            unit.kill_all()
            if not keeps_store:
                unit.empty_store()
        return code

    def restart(self, key: str) -> None:
        self.stop(key, keeps_store=True)
        self.start(key)

    def forget(self, key: str) -> None:
        with self._changing:
            self.services.pop(key).notices.close()

    def reload(self, key: str) -> subprocess.CompletedProcess[str]:
        command = [*self.weft, "unit", "reload", str(self.state_dir(key))]
        return subprocess.run(command, env=self.services[key].environment, capture_output=True, text=True)

    def _all(self) -> list[Unit]:
        return [*self.proxies.values(), *self.services.values()]

    def _manage(self) -> None:
        while not self._is_closed:
            with suppress(OSError, ValueError):  # a unit was forgotten meanwhile
                select.select([unit.notices for unit in self._all()], [], [], 0.1)
            with self._changing:
                for unit in self._all():
                    while select.select([unit.notices], [], [], 0)[0]:
                        unit.take_notice()
                for name, unit in self.proxies.items():
                    is_asked = select.select([self._listeners[name]], [], [], 0)[0]
                    if (is_asked and (not unit.starts or unit.exit_code == 0)) or unit.exit_code:
                        unit.launch()
                for unit in self._wanted:
                    if unit.exit_code:
                        unit.launch()
