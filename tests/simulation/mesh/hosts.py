"""A machine as its operator sees it: a shell, files, and units that systemd keeps running."""

import shlex
import signal
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from ..system import processes
from ..system.kernel import FILES_LIMIT, KERNEL, Machine, Process
from .journal import Journal

RESTART_S = 1.0
STOP_S = 90.0  # systemd's TimeoutStopSec
COMMAND_S = 60.0  # the operator then presses Ctrl-C
TOKEN_FILE = "/root/management.token"


@dataclass(eq=False)
class Unit:
    """It starts at each boot and after each failure, until it is stopped."""

    host: Host
    name: str
    command: str
    process: Process | None = None
    stopped: Process | None = None  # the last one that was told to stop
    is_enabled: bool = False
    may_fail: bool = False  # the manual says that it exits now, as a removed server does
    files_limit: tuple[int, int] = FILES_LIMIT
    on_failure: Callable[[Unit], None] = field(default=lambda unit: None, repr=False)

    def __str__(self) -> str:
        return f"{self.name} on {self.host}"

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.exit_code is None

    @property
    def processes(self) -> list[Process]:
        """The main process, and then its children, but not those that `weft run` has for its application."""
        others = self.host.boot.processes if self.is_running else ()
        return [
            other
            for other in others
            if other is self.process or (other.parent is self.process and other.words[0] == "weft")
        ]

    def start(self) -> None:
        self.host.journal.say(f"{self.host}$ {self.command} &")
        self.is_enabled = True
        self.launch()

    def launch(self) -> None:
        if self.is_enabled and self.host.boot and not self.is_running:
            self.process = process = processes.start(self.host, shlex.split(self.command))
            process.files_limit = self.files_limit
            process.at_exit.callback(KERNEL.after, 0, self._on_exit, process)

    def stop(self) -> None:
        """Sends SIGTERM, and waits."""
        self.host.journal.say(f"{self.host}$ systemctl stop {self.name}")
        self.is_enabled = False
        if self.is_running:
            self.stopped = self.process
            self.process.signal(signal.SIGTERM)
            self.process.signal(signal.SIGCONT)
            if self.process.wait(STOP_S) is None:
                self.process.signal(signal.SIGKILL)

    def restart(self) -> None:
        self.stop()
        self.start()

    def _on_exit(self, process: Process) -> None:
        for child in [it for it in process.boot.processes if it.parent is process]:
            child.signal(signal.SIGKILL)
        self.host.journal.detail(f"{process} exits with {process.exit_code}: {process.errors.strip()}")
        if process.exit_code > 0:
            self.on_failure(self)
        if process.exit_code and process.boot.is_up:
            KERNEL.after(RESTART_S, self.launch)


class RunApplication:
    """Stands for the unit of an application that `weft run` starts. Both stop and start together."""

    may_fail = False

    def __init__(self, supervisor: Unit, name: str) -> None:
        self._supervisor = supervisor
        self.host = supervisor.host
        self.name = name
        self.command = ""
        self.process: Process | None = None  # the application tells it

    @property
    def is_enabled(self) -> bool:
        return self._supervisor.is_enabled

    @property
    def processes(self) -> list[Process]:
        return [self.process] if self.process and self.process.exit_code is None else []

    def start(self) -> None:
        if not self.is_enabled and self._supervisor.is_running:
            self._supervisor.process.wait()
        self._supervisor.start()

    def launch(self) -> None:
        """Its supervisor does that."""

    def stop(self) -> None:
        if self.is_enabled:
            self._supervisor.stop()


class Host(Machine):
    def __init__(self, name: str, ip: str, disks: Path, journal: Journal) -> None:
        super().__init__(name, ip, str(disks / str(len(list(disks.iterdir())))))
        self.journal = journal
        self.units: list[Unit | RunApplication] = []
        self.is_retired = False  # it stays off
        self.is_in_maintenance = False  # or it may be, after a command that failed
        processes.switch_on(self)

    def switch_on(self) -> None:
        if not self.boot:
            self.journal.say(f"# {self} starts, at {self.ip}")
            processes.switch_on(self)
            for unit in self.units:
                unit.launch()

    def switch_off(self) -> None:
        if self.boot:
            self.journal.say(f"# {self} loses power")
            processes.switch_off(self)

    def run(self, command: str, *, within_s: float = COMMAND_S, is_told: bool = True) -> Process:
        """Runs a command with the management token, and returns it once it has ended."""
        process = self.begin(command, is_told=is_told)
        if process.wait(within_s) is None:
            process.signal(signal.SIGKILL)
        self.journal.on_command(process)
        said = (process.errors.strip().splitlines() or [""])[-1]
        if is_told and (process.exit_code or said):
            self.journal.say(f"    exit {process.exit_code}: {said}")
        if is_told:
            self.journal.detail(f"{process} printed: {process.output}{process.errors}".strip())
        return process

    def begin(self, command: str, *, is_told: bool = True) -> Process:
        (self.journal.say if is_told else self.journal.detail)(f"{self}$ {command}")
        return processes.start(self, shlex.split(command), {"WEFT_HTTP_TOKEN_FILE": TOKEN_FILE})

    def file(self, path: str) -> Path:
        """The real file. No fault of the disk touches it."""
        return Path(self.disk, path.removeprefix("/") if path.startswith("/") else f"root/{path}")

    def write(self, path: str, content: str | bytes) -> None:
        (file := self.file(path)).parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        file.chmod(0o600)

    def write_and_tell(self, path: str, text: str) -> None:
        self.journal.say(f"{self}$ echo {shlex.quote(text)} > {path}")
        self.write(path, text)
