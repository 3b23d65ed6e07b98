"""The nftables rule (a "guard") that admits only the application's users to its sidecar's upstream ports.

A guard is for one socket, and ends once that no longer listens. So nobody can block an address without
holding it. The rule is loaded twice, as the `firewall`'s is. Everything here blocks, and raises
EnvironmentProblem.
"""

import contextlib
import os
import re
import socket
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from weft.host.listening import listeners
from weft.kernel.errors import EnvironmentProblem

from .nftables import Nftables

USERS_PREFIX = "weft_users_"
HELD_PREFIX = "weft_heldusers_"
REFUSALS_MAX = 256  # pairs of port and user that wait for the log; they fit into the holder's answer

_AFTER_NAT = 50
_LOOPBACK_NETWORK = "127.0.0.0/8"
_GUARD = re.compile(r'daddr (\S+) meta skuid ([{0-9, }]+) accept comment "port ([0-9]+), inode ([0-9]+)"')
_REFUSAL = re.compile(r"([0-9]+) \. ([0-9]+)")


class Guard(NamedTuple):
    port: int
    inode: int
    hosts: str
    users: frozenset[int]

    @property
    def is_listening(self) -> bool:
        return any(listener.inode == self.inode for listener in listeners(self.port))


class Guarded(NamedTuple):
    """The `inodes` of the listeners that the rule guards, and its new `refusals` there."""

    inodes: Collection[int] = ()
    refusals: Collection[tuple[int, int]] = ()  # port and uid
    problem: str = ""


class UserRule:
    """The two tables of one `name`. It takes over the guards of the last process."""

    def __init__(self, name: str) -> None:
        self._nftables = Nftables()
        self._lasting = USERS_PREFIX + name
        self._held = f"{HELD_PREFIX}{name}/{os.getpid()}"
        self._held_guards: set[Guard] = set()
        self._guards = self._loaded = self._stored()

    def admit_only(self, users: frozenset[int], sockets: Iterable[socket.socket]) -> Guarded:
        """Guards these listeners. No `users` admits everyone."""
        asked = {guard for listener in sockets if (guard := _guard_of(listener, users))}
        inodes = {guard.inode for guard in asked}
        others = {guard for guard in self._guards if guard.inode not in inodes}
        self._guards = others | asked if users else others
        refusals = self._take_refusals({guard.port for guard in asked})
        if self._guards != self._loaded:
            self.load()
        return Guarded([guard.inode for guard in asked & self._guards], refusals)

    def load(self) -> None:
        """Ends the guards of closed listeners. Repeat it to bring back what a firewall has flushed."""
        self._guards = {guard for guard in self._guards if guard.is_listening}
        self._hold(self._guards)
        if self._stored() != self._guards:
            self._nftables.run(*_commands(self._lasting, self._guards, _AFTER_NAT + 1))
        self._loaded = self._guards

    def release(self, *, keeps_guards: bool = True) -> None:
        """Leaves the lasting table to the next process, as far as its listeners are open."""
        self._guards = self._stored() if keeps_guards else set()
        self.load()
        self._hold(set())

    def _hold(self, guards: set[Guard]) -> None:
        if guards != self._held_guards:
            with contextlib.suppress(EnvironmentProblem):  # owners need Linux 5.13 and nftables 0.9.9
                self._nftables.run(*_commands(self._held, guards, _AFTER_NAT, "{ flags owner; }"))
                self._held_guards = guards

    def _stored(self) -> set[Guard]:
        return {
            Guard(int(port), int(inode), hosts, frozenset(map(int, re.findall("[0-9]+", users))))
            for hosts, users, port, inode in _GUARD.findall(self._list(f"table inet {self._lasting}"))
        }

    def _take_refusals(self, ports: Collection[int]) -> list[tuple[int, int]]:
        taken = []
        for table in self._held, self._lasting:
            for port, uid in _REFUSAL.findall(self._list(f"set inet {table} refused").partition("=")[2]):
                if int(port) in ports:
                    with contextlib.suppress(EnvironmentProblem):  # it has just expired
                        self._nftables.run(f"delete element inet {table} refused {{ {port} . {uid} }}")
                    taken.append((int(port), int(uid)))
        return taken

    def _list(self, what: str) -> str:
        try:
            return self._nftables.run(f"list {what}")
        except EnvironmentProblem:
            return ""


def _guard_of(listener: socket.socket, users: frozenset[int]) -> Guard | None:
    """Returns None unless the socket alone gets the connections to some loopback addresses, and no others."""
    if listener.family not in (socket.AF_INET, socket.AF_INET6):
        return None
    host, port = listener.getsockname()[:2]
    device = listener.getsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, 16).rstrip(b"\0")
    if (host, device) == ("0.0.0.0", b"lo"):  # of mesh discovery
        host = _LOOPBACK_NETWORK
    elif device or not (host.startswith("127.") or host == "::1"):
        return None
    return Guard(port, os.fstat(listener.fileno()).st_ino, host, users)


def _commands(name: str, guards: Collection[Guard], priority: int, flags: str = "") -> Iterator[str]:
    """Replaces the table. It sees each packet, or a handshake that began before it could be completed later.

    The last packets of a closed socket have no user, and pass.
    """
    table = f"inet {name}"
    yield f"add table {table} {flags}"
    yield f"delete table {table}"
    if not guards:
        return
    yield f"add table {table} {flags}"
    kind = "typeof tcp dport . meta skuid; flags dynamic, timeout; timeout 1m"
    yield f"add set {table} refused {{ {kind}; size {REFUSALS_MAX}; }}"
    yield f"add chain {table} refuse"
    yield f"add rule {table} refuse add @refused {{ tcp dport . meta skuid }} reject with tcp reset"
    yield f"add rule {table} refuse tcp flags & (syn|ack) == syn reject with tcp reset"  # the set is full
    ports = sorted({guard.port for guard in guards})
    yield from (f"add chain {table} port{port}" for port in ports)
    for port, inode, hosts, users in guards:
        rule = f"add rule {table} port{port} {'ip6' if ':' in hosts else 'ip'} daddr {hosts}"
        listed = ", ".join(map(str, users))
        yield f'{rule} meta skuid {{ {listed} }} accept comment "port {port}, inode {inode}"'
        yield f"{rule} goto refuse"
    yield f"add chain {table} output {{ type filter hook output priority {priority}; }}"
    yield f"add rule {table} output tcp dport vmap {{ {', '.join(f'{it}: goto port{it}' for it in ports)} }}"
