"""A booted Debian in a container of systemd's own (nspawn), from a tree in which Weft is installed."""

import os
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from release import deb, standalone
from tests.support.plugins import external_programs
from tests.support.processes import Child, children
from tests.support.waiting import eventually

# With `xino`, a directory keeps its inode number, as on a disk. An agent with a new one may be a clone.
_MOUNT = """
rm -rf "$1/work" && mkdir -p "$1/upper" "$1/work" "$1/root"
mount -t overlay overlay -o volatile,xino=on,lowerdir="$0",upperdir="$1/upper",workdir="$1/work" "$1/root"
shift && exec "$@"
"""
_ENTER_GROUPS = 'for group in $0; do mkdir -p $group; echo $$ > $group/cgroup.procs; done; exec "$@"'


def require() -> None:
    """Skips, by name, where nothing can be booted."""
    for program in ("systemd-nspawn", "debootstrap"):
        external_programs.require(program)
    if os.geteuid() != 0:
        pytest.skip("booting a container needs root")
    if deb.lack():
        pytest.skip(deb.lack())
    if standalone.lack():
        external_programs.missing(standalone.lack())


class Booted:
    """What it changes in `tree` is gone with it, or kept in `disk` for a reboot. `close` ends everything."""

    def __init__(self, tree: Path, log: Path, disk: Path | None = None, name: str = "host") -> None:
        """It has control groups of its own, so others may run beside it."""
        shutil.rmtree(tree / "var/log/journal", ignore_errors=True)  # of another run in this tree
        mount, root = [], ["--volatile=overlay", "-D", str(tree)]
        if disk:
            mount = ["unshare", "--mount", "sh", "-ec", _MOUNT, str(tree), str(disk)]
            root = ["--link-journal=no", "-D", str(disk / "root")]
        self._log = log
        self._groups = [it / f"weft-{os.getpid()}-{name}" for it in _our_groups()]
        named = [f"--machine=weft-{os.getpid()}-{name}", f"--hostname={name}"]
        self._command = [
            "sh", "-ec", _ENTER_GROUPS, " ".join(map(str, self._groups)),
            *mount, "systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--private-network",
            *root, *named, "--boot", "--console=pipe",
        ]  # fmt: skip
        self._boot()

    def reboot(self) -> None:
        self.close()
        self._boot()

    def _boot(self) -> None:
        self._nspawn = Child(self._command, self._log, stdin=subprocess.DEVNULL)
        try:
            self.init = self._first_process()
            self._wait_for_boot()
        except BaseException:
            self.close()
            raise

    def run(self, *command: str, check: bool = True, stdin: str = "") -> str:
        """What it prints, in the container."""
        words = ["nsenter", "-t", str(self.init), "-a", *command]
        done = subprocess.run(words, capture_output=True, text=True, input=stdin, timeout=120)
        assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def write(self, path: str, text: str, mode: str = "0644") -> None:
        self.run("install", "-D", "-m", mode, "/dev/stdin", path, stdin=text)

    def shows(self, unit: str, name: str) -> str:
        return self.run("systemctl", "show", "--value", "-p", name, unit)

    def start(self, unit: str) -> None:
        """Returns once the unit says READY=1. What it said is in the message if it does not."""
        try:
            self.run("systemctl", "start", unit)
        except AssertionError as error:
            raise AssertionError(self.run("journalctl", "--no-pager", "-u", unit, check=False)) from error

    def close(self) -> None:
        """Ends the container, by its processes' ids."""
        with suppress(subprocess.TimeoutExpired):
            self._nspawn.stop(30)
        for group in self._groups:
            for folder, _, _ in os.walk(group, topdown=False):
                _remove_group(Path(folder))

    def wait_for_shutdown(self) -> None:
        self._nspawn.wait(300)

    def power_off(self) -> None:
        """All its processes end at once."""
        if self._nspawn.exit_code is None:
            os.kill(self.init, signal.SIGKILL)
            self._nspawn.wait()
        self.close()

    def _first_process(self) -> int:
        def init() -> int | None:
            return next(filter(_is_init, children(self._nspawn.pid)), None)

        return eventually(init, "nspawn starts a process", child=self._nspawn)

    def _wait_for_boot(self) -> None:
        states = ("running", "degraded")
        eventually(lambda: self.run("systemctl", "is-system-running", check=False) in states, "systemd boots")


def _our_groups() -> list[Path]:
    """This process's control groups, in the hierarchies that systemd manages."""
    root = Path("/sys/fs/cgroup")
    ours = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    mounts = {root: "", root / "unified": "", root / "systemd": "name=systemd"}
    return [
        Path(f"{mount}{ours[name]}") for mount, name in mounts.items() if (mount / "cgroup.procs").exists()
    ]


def _is_init(process: int) -> bool:
    """Whether it is the first one of a PID namespace: nspawn's own helper comes before that, and goes."""
    try:
        status = Path(f"/proc/{process}/status").read_text()
    except OSError:
        return False
    (ids,) = (line.split()[1:] for line in status.splitlines() if line.startswith("NSpid:"))
    return len(ids) > 1 and ids[-1] == "1"


def _remove_group(folder: Path) -> None:
    """A cgroup is busy until its killed processes have ended, and nspawn may end before them."""
    eventually(lambda: folder.rmdir() is None, f"{folder} is removed", despite=OSError)
