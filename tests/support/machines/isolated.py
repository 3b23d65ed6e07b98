"""Machines that have only a network and a host name of their own, on one bridge with the running program.

The whole run has namespaces of its own. So it needs no root, reaches no other host, and leaves no process.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

from tests.support.machines.namespaces import BRIDGE, READY, Namespaces, NewNamespaces, hardware_address

OWN_ADDRESS = "10.9.0.254"  # of the running program
_ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "--kill-child")
_IS_ISOLATED = "TESTS_ARE_ISOLATED"
_PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
_OTHER_CLUSTER = ("CONSUL_", "WEFT_HTTP_", "WEFT_CLUSTER", "WEFT_CACERT")
_NOBODY = hardware_address(253)
_SWITCH = f"""
ip link set lo up
ip link add {BRIDGE} address {hardware_address(254)} up type bridge
ip addr add {OWN_ADDRESS}/24 dev {BRIDGE}
"""
_BOOT = f"""
hostname "$1"
ip link set lo up
{READY}
exec sleep infinity
"""


def can_isolate() -> bool:
    probe = [*_ISOLATED, "sh", "-ec", f"{_SWITCH} ip link add one type veth peer name two"]
    try:
        return subprocess.run(probe, env={"PATH": _PATH}, capture_output=True).returncode == 0
    except FileNotFoundError:
        return False


def isolate() -> None:
    """Starts this program again as the first process of new namespaces, and makes the bridge."""
    if not os.environ.pop(_IS_ISOLATED, ""):
        kept = {name: it for name, it in os.environ.items() if not name.startswith(_OTHER_CLUSTER)}
        command = [*_ISOLATED, sys.executable, *sys.orig_argv[1:]]
        os.execvpe(command[0], command, kept | {"PATH": _PATH, _IS_ISOLATED: "1"})
    assert os.getpid() == 1, f"{_IS_ISOLATED} is set outside of the namespaces"
    subprocess.run(["sh", "-ec", _SWITCH], check=True)


class Machine(NewNamespaces):
    """Only after `isolate`. Numbers count from 1."""

    def __init__(self, name: str, number: int) -> None:
        super().__init__(("--net", "--uts"), _BOOT, name)
        self.name, self.address = name, f"10.9.0.{number}"
        self._switch = Namespaces(os.getpid())
        self._switch.plug(name, self.pid)
        self.bring_up(self.address, number)

    def close(self) -> None:
        self._switch.run("ip", "link", "delete", "dev", self.name)
        super().close()

    def cut(self, *others: Machine) -> None:
        """Packets between it and these vanish silently: they go to a hardware address that nobody has."""
        for other in others:
            for sender, receiver in ((self, other), (other, self)):
                sender.run("ip", "neighbour", "replace", receiver.address, "lladdr", _NOBODY, "dev", "eth0")

    def heal(self) -> None:
        """It sends to everybody again. Heal both sides of a cut."""
        self.run("ip", "neighbour", "flush", "dev", "eth0", "nud", "permanent")


@contextmanager
def machines_if_possible(count: int) -> Iterator[list[Machine]]:
    """Isolates this program, which starts it again. Where that is not allowed, there are no machines."""
    if _IS_ISOLATED not in os.environ and not can_isolate():
        yield []
        return
    isolate()
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Machine(f"m{it}", it))) for it in range(1, count + 1)]
