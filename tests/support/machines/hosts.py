"""Machines for tests, on one bridge: each has an address, a host name, processes and files of its own.

A machine is a set of namespaces. Its root is this machine's, seen through an overlay: what it writes is its
own and outlives its power. Needs root; nothing outside is touched.
"""

import contextlib
import itertools
import os
import socket
import struct
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines import slow_link
from tests.support.machines.namespaces import BRIDGE, READY, Namespaces, NewNamespaces
from tests.support.machines.nspawn_container import Booted
from tests.support.processes import Child
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

PREFIX = "10.0.0"  # the addresses of the docs
TIMEOUT_S = 60.0
DISK = "8g"  # of a booted host; it lies in memory, and takes only what is written
WALL_CLOCK = "/usr/local/lib/wall_clock.so"
_PATH = f"{Path(sys.executable).parent}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_BOOT = f"""
# Without `volatile`, a machine that loses its power syncs the whole disk, and the others' logs stall.
rm -rf "$1/work/work"
mount -t overlay overlay -o volatile,lowerdir=/,upperdir="$1/upper",workdir="$1/work" "$1/root"
mount -t proc proc "$1/root/proc"
mount --rbind /dev "$1/root/dev"
mount -t tmpfs tmpfs "$1/root/run"
hostname "$2"
ip link set lo up
{READY}
exec chroot "$1/root" sh -c 'sleep infinity & wait'
"""


class Host:
    """One machine. It has power from the start."""

    def __init__(self, lan: Lan, number: int, name: str, folder: Path) -> None:
        self._lan = lan
        self._number = number
        self._port = f"port{number}"
        self._folder = folder
        self._started: list[Child] = []
        self.name = name
        self.address = f"{lan.prefix}.{number}"
        self.variables: dict[str, str] = {}  # of typed commands
        self._exports = ""
        self._make_disk()
        self.power_on()

    def power_on(self) -> None:
        """With the files that it had. Nothing runs yet."""
        self._pid = self._boot()
        self._network = Namespaces(self._pid)
        self.has_power = True
        self._lan.plug(self._port, self._pid)
        self._network.bring_up(self.address, self._number)

    def move(self) -> None:
        """It gets an address that no machine has had, at once if it has power."""
        before, self.address = self.address, f"{self._lan.prefix}.{self._lan.next_number()}"
        if self.has_power:
            self.run(f"ip addr del {before}/24 dev eth0 && ip addr add {self.address}/24 dev eth0")

    def power_off(self) -> None:
        """All its processes end at once, and nobody hears of it."""
        if self.has_power:
            self.has_power = False
            try:
                self._lan.run(
                    "ip", "link", "delete", self._port
                )  # first, or its kernel closes each connection
            finally:
                self._halt()
        for process in self._started:
            process.wait()
        self._started.clear()

    def run(self, typed: str, *, check: bool = True, timeout_s: float = TIMEOUT_S) -> str:
        """What commands say that are typed into a shell of the machine, in its folder /root."""
        try:
            done = subprocess.run(
                self._shell(typed),
                cwd="/",
                env=_environment(),
                capture_output=True,
                text=True,
                timeout=timeout_s,
            )
        except subprocess.TimeoutExpired as late:
            raise AssertionError(f"{self.name}$ {typed}\n{late.stderr}{self.said()}") from late
        assert not check or done.returncode == 0, (
            f"{self.name}$ {typed}\n{done.stdout}{done.stderr}{self.said()}"
        )
        return done.stdout if check else done.stdout + done.stderr

    def start(self, typed: str) -> Child:
        """A command that goes on, as a unit of systemd does."""
        child = Child(self._shell(typed), self._output, cwd="/", env=_environment(), stdin=subprocess.DEVNULL)
        self._started.append(child)
        return child

    def connect(self, port: int, timeout_s: float = TIMEOUT_S) -> socket.socket:
        """A connection to the machine's own loopback."""
        return self._network.connect(port, timeout_s)

    def in_network(self) -> list[str]:
        """Put before a command, this runs it in the machine's network, with our files."""
        return self._network.inside()

    def attach(self, other: Lan, address: str) -> None:
        """Gives the machine an eth1 in another network, until it loses its power."""
        other.plug("uplink", self._pid, "eth1")
        self.run(f"ip addr add {address}/24 dev eth1 && ip link set eth1 up")

    def write(self, path: str, text: str, mode: int = 0o600) -> None:
        inside = f"install -D -m {mode:o} /dev/stdin {path}"
        subprocess.run(self._shell(inside), cwd="/", env=_environment(), input=text.encode(), check=True)

    def path(self, inside: str) -> Path:
        """Where we read a file of the machine, while it has power. Absolute links lead astray."""
        return Path(f"/proc/{self._pid}/root{inside}")

    def said(self) -> str:
        """What started commands printed."""
        return self._output.read_text() if self._output.exists() else ""

    def cut(self, *with_it: Host) -> None:
        """No packet passes between it and all others, but those that are cut off with it. Heal each."""
        island = ["master", "island"] if with_it else ["nomaster"]
        for host in (self, *with_it):
            self._lan.run("ip", "link", "set", host._port, *island)

    def heal(self) -> None:
        self._lan.run("ip", "link", "set", self._port, "master", BRIDGE)

    @contextlib.contextmanager
    def delayed(self, delay_s: float) -> Iterator[None]:
        """Meanwhile each packet to it or from it takes so much longer."""
        near, far, bridge = (f"{self._port}-{part}" for part in ("near", "far", "bridge"))
        command = self._lan.inside(sys.executable, slow_link.__file__, near, far, str(delay_s))
        with Child(command, stdout=subprocess.PIPE) as cable:
            try:
                assert cable.stdout.readline() == b"ready\n", "no TAP devices can be made here"
                self._lan.run("ip", "link", "add", bridge, "up", "type", "bridge")
                for link, master in ((far, BRIDGE), (near, bridge), (self._port, bridge)):
                    self._lan.run("ip", "link", "set", link, "master", master, "up")
                yield
            finally:
                cable.kill()
                self.heal()
        self._lan.run("ip", "link", "delete", bridge)

    def _make_disk(self) -> None:
        for part in ("upper", "work", "root"):
            (self._folder / part).mkdir(parents=True)

    def _boot(self) -> int:
        """Its first process."""
        kinds = ("--net", "--mount", "--uts", "--ipc", "--pid")
        self._namespaces = NewNamespaces(kinds, _BOOT, str(self._folder), self.name)
        return self._namespaces.pid

    def _halt(self) -> None:
        self._namespaces.close()

    @property
    def _output(self) -> Path:
        return self._folder / "output"

    def _shell(self, typed: str) -> list[str]:
        enter = ["nsenter", "--target", str(self._pid), "--all", "--root", "--wd"]
        keep_clock = ["setpriv", "--bounding-set=-sys_time"]  # all machines share the real one
        variables = ["env", *map("=".join, self.variables.items())]
        return [*enter, *keep_clock, *variables, "bash", "-c", f"{self._exports}cd && {typed}"]


class BootedHost(Host):
    """A machine whose root is a Debian tree. It boots systemd, which starts its enabled units."""

    def __init__(
        self,
        lan: Lan,
        number: int,
        name: str,
        folder: Path,
        tree: Path,
        original: BootedHost | None = None,
    ) -> None:
        self._tree = tree
        self._disk = folder / "disk"  # mounted only in the namespace of the Lan
        self._original = original
        self._journal = ""
        super().__init__(lan, number, name, folder)

    def power_on(self) -> None:
        """Returns when systemd takes commands. Its units may still be starting."""
        if (self._tree / WALL_CLOCK.lstrip("/")).exists():
            self._exports = f"export LD_PRELOAD={WALL_CLOCK} && "
        super().power_on()
        eventually(
            lambda: self.run("systemctl is-active basic.target", check=False) == "active\n", "systemd boots"
        )

    def power_off(self) -> None:
        if self.has_power:
            with contextlib.suppress(AssertionError):
                self._journal = self.journal()
        super().power_off()

    def reboot(self) -> None:
        """An orderly shutdown, and a boot. The journal of the last boot is lost."""
        self.shut_down()
        self.power_on()

    def journal(self) -> str:
        """Of all its boots."""
        typed = "journalctl --no-pager --all --output=short-monotonic"
        return self._journal + (self.run(typed) if self.has_power else "")

    def shut_down(self) -> None:
        """An orderly shutdown. The journal of this boot is lost."""
        with Path(f"/proc/{self._pid}/ns/net").open():  # keeps its cable, which `power_off` pulls
            self.run("systemctl --no-block poweroff", check=False)
            self._booted.wait_for_shutdown()
            super().power_off()

    def set_clock(self, offset_s: int) -> None:
        """Moves the wall clock of Weft's units and of typed commands, in a tree that `fit_clock` has seen."""
        with self._seen("upper/etc/wall-clock").open("r+b") as file:
            file.write(struct.pack("q", offset_s))

    def fill_disk(self) -> None:
        """No file can grow."""
        self._lan.run("sh", "-ec", _FILL, str(self._disk))

    def free_disk(self) -> None:
        self._lan.run("sh", "-ec", f'mount -o remount,size={DISK} "$0" && rm -f "$0/filler"', str(self._disk))

    def empty_disk(self, tree: Path | None = None) -> None:
        """It loses its power and all that it wrote. `power_on` boots it as a new machine, of `tree`."""
        self.power_off()
        self._lan.run("umount", str(self._disk))
        self._tree, self._original = tree or self._tree, None
        self._make_disk()

    def clone(self, name: str) -> BootedHost:
        """A running copy at another address. It has this one's host name: only the test calls it `name`."""
        return self._lan.host(name, self._tree, self)

    def _make_disk(self) -> None:
        self._disk.mkdir(parents=True, exist_ok=True)
        self._lan.run("mount", "-t", "tmpfs", "-o", f"size={DISK}", "disk", str(self._disk))
        if self._original:
            copy = ["cp", "--archive", self._original._disk / "upper", self._disk]
            subprocess.run(self._lan.inside(*map(str, copy)))  # a file may go while it is copied
            return
        settings = self._seen("upper/etc")
        settings.mkdir(parents=True)
        (settings / "hostname").write_text(f"{self.name}\n")
        (settings / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        (settings / "wall-clock").write_bytes(struct.pack("q", 0))

    def _seen(self, on_disk: str) -> Path:
        return Path(f"/proc/{self._lan.pid}/root{self._disk}/{on_disk}")

    def _boot(self) -> int:
        place = (self._tree, self._folder / "console", self._disk, self.name)
        self._booted = self._lan.call(lambda: _Booting(*place), "mnt")
        return self._booted.init

    def _halt(self) -> None:
        self._booted.power_off()


class _Booting(Booted):
    def _wait_for_boot(self) -> None:
        """Only until it has a network of its own: an agent's unit waits for the cable."""
        eventually(
            lambda: Path(f"/proc/{self.init}/comm").read_text() == "systemd\n", "nspawn starts systemd"
        )


class Lan(NewNamespaces):
    """A bridge in a namespace of its own. That also holds the disks of booted hosts."""

    def __init__(self, folder: Path, prefix: str = PREFIX) -> None:
        super().__init__(("--net", "--mount"), _SWITCH)
        self.prefix = prefix
        self._folder = folder
        self._hosts: list[Host] = []
        self.next_number = itertools.count(1).__next__

    def host(self, name: str, tree: Path | None = None, original: BootedHost | None = None) -> Host:
        place = (self, self.next_number(), name, self._folder / name)
        made = BootedHost(*place, tree, original) if tree else Host(*place)
        self._hosts.append(made)
        return made

    def close(self) -> None:
        for host in self._hosts:
            host.power_off()
        super().close()


_SWITCH = f"""
ip link add {BRIDGE} up type bridge
ip link add island up type bridge
{READY}
exec sleep infinity
"""
_TIMEDATECTL = """#!/bin/sh
[ "$*" = "set-ntp true" ] && dd if=/dev/zero of=/etc/wall-clock bs=8 count=1 conv=notrunc status=none
"""
_FILL = """
mount -o remount,size=$(($(df --output=used -k "$0" | tail -n 1) + 4096))k "$0"
cat /dev/zero > "$0/filler" 2>/dev/null || true
"""


def fit_clock(tree: Path) -> None:
    """Lets `set_clock` work on this tree's hosts, and `timedatectl set-ntp true` undo it. Needs gcc."""
    source = Path(__file__).with_name("wall_clock.c")
    library = tree / WALL_CLOCK.lstrip("/")
    subprocess.run(["gcc", "-std=c23", "-O2", "-shared", "-fPIC", "-o", library, source], check=True)
    drop_ins = tree / "usr/lib/systemd/system/weft-.service.d"
    drop_ins.mkdir()
    (drop_ins / "wall-clock.conf").write_text(f"[Service]\nEnvironment=LD_PRELOAD={WALL_CLOCK}\n")
    (tree / "usr/local/bin/timedatectl").write_text(_TIMEDATECTL)
    (tree / "usr/local/bin/timedatectl").chmod(0o755)


def _environment() -> dict[str, str]:
    return {"PATH": _PATH, "HOME": "/root", "LANG": "C.UTF-8", "PYTHONPATH": str(PROJECT)}


@contextlib.contextmanager
def lan(folder: Path, prefix: str = PREFIX) -> Iterator[Lan]:
    """Skips the test where machines cannot be made."""
    if os.geteuid() != 0 or sys.platform != "linux":
        pytest.skip("machines of their own need root, on Linux")
    made = Lan(folder, prefix)
    try:
        yield made
    finally:
        made.close()
