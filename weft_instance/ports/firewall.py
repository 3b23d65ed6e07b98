"""The nftables rule that closes applications' ports to other machines.

It is loaded twice. One table outlasts this process. The other belongs to it, so no `flush ruleset` takes it.
Everything here blocks, and raises EnvironmentProblem.
"""

import contextlib
import os
import re
import socket
from collections.abc import Collection, Iterator
from itertools import product
from typing import NamedTuple

from weft.kernel.errors import EnvironmentProblem

from .nftables import Nftables

CLOSED_PREFIX = "weft_closed_"
HELD_PREFIX = "weft_held_"

_RAW = -300  # before connections are tracked, and so before Docker's NAT
_AFTER_FIREWALLS = 50  # they decide first, and may drop in silence what we would reset
_SYN = "tcp flags & (syn|ack) == syn"
_COUNTED = re.compile(r"tcp [sd]port ([0-9]+) .*counter packets ([0-9]+)")
_GATES = re.compile(r"ip6? daddr (\S+) tcp dport ([0-9]+) accept")
_TABLES = re.compile(rf"^table inet ({CLOSED_PREFIX}(\S+)|{HELD_PREFIX}(\S+)/[0-9]+)$", re.MULTILINE)


class Closure(NamedTuple):
    """The `ports` that Weft has to guard. Unless there is a `problem`, each is closed or permissive."""

    ports: frozenset[int] = frozenset()
    problem: str = ""

    @property
    def guarded(self) -> frozenset[int]:
        return frozenset() if self.problem else self.ports


class Gate(NamedTuple):
    """The one address at which a closed port is open, because the sidecar listens there."""

    host: str
    port: int

    @classmethod
    def of(cls, host: str, port: int) -> Gate:
        """Raises OSError unless `host` is an IP address. It becomes part of a command."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        return cls(socket.inet_ntop(family, socket.inet_pton(family, host.partition("%")[0])), int(port))


class Firewall:
    """The two tables of one `name`."""

    def __init__(self, name: str) -> None:
        self._nftables = Nftables()
        self._lasting = CLOSED_PREFIX + name
        self._held = f"{HELD_PREFIX}{name}/{os.getpid()}"  # a hot restart has two processes
        self._holds: tuple[frozenset[int], frozenset[Gate]] = frozenset(), frozenset()

    def closed(self) -> frozenset[int]:
        """The ports that the kernel has in the lasting table, whichever process has loaded it."""
        return frozenset(packets_by_port(self._nftables, self._lasting))

    def gates(self) -> frozenset[Gate]:
        """Those of the lasting table."""
        return frozenset(Gate.of(*found) for found in _GATES.findall(_listing(self._nftables, self._lasting)))

    def close_only(self, ports: frozenset[int], gates: frozenset[Gate] = frozenset()) -> None:
        """Closes these ports, and opens its others. Repeat it to bring back what a firewall has flushed."""
        gates = frozenset(gate for gate in gates if gate.port in ports)
        self._hold(ports, gates)
        if (self.closed(), self.gates()) != (ports, gates):
            self._nftables.run(*_commands(self._lasting, ports, gates, _AFTER_FIREWALLS + 1))

    def release(self) -> None:
        """Leaves the lasting table to the next process."""
        self._hold(frozenset(), frozenset())

    def _hold(self, ports: frozenset[int], gates: frozenset[Gate]) -> None:
        if (ports, gates) != self._holds:
            with contextlib.suppress(EnvironmentProblem):  # owners need Linux 5.13 and nftables 0.9.9
                self._nftables.run(*_commands(self._held, ports, gates, _AFTER_FIREWALLS, "{ flags owner; }"))
                self._holds = ports, gates


def _commands(
    name: str, ports: Collection[int], gates: Collection[Gate], priority: int, flags: str = ""
) -> Iterator[str]:
    """Replaces the table. No rule turns the tracking of connections on, which would slow each one.

    A packet that is not tracked escapes NAT. So one for a container's published port stays on this machine,
    and is refused like any other.

    While nothing listens on a port, the kernel may give it to an outgoing connection. Its answers must pass.
    """
    table = f"inet {name}"
    yield f"add table {table} {flags}"
    if not ports:
        yield f"delete table {table}"
        return
    yield f"flush table {table}"
    yield f"add set {table} dialling {{ type inet_service; flags dynamic; }}"
    yield f"flush set {table} dialling"
    for hook, its_priority in ("prerouting", _RAW), ("input", priority), ("output", priority):
        yield f"add chain {table} {hook} {{ type filter hook {hook} priority {its_priority}; }}"
        yield f"add rule {table} {hook} {'oif' if hook == 'output' else 'iif'} lo accept"
    yield f"add rule {table} input tcp dport @dialling tcp flags & (syn|ack) != syn accept"
    for (host, port), hook in product(sorted(gates), ("prerouting", "input")):
        yield f"add rule {table} {hook} {'ip6' if ':' in host else 'ip'} daddr {host} tcp dport {port} accept"
    for port in sorted(ports):
        yield f"add rule {table} output tcp sport {port} {_SYN} add @dialling {{ tcp sport }}"
        yield f"add rule {table} prerouting tcp dport {port} {_SYN} fib daddr type local counter notrack"
        yield f"add rule {table} input tcp dport {port} counter reject with tcp reset"


def packets_by_port(nftables: Nftables, table: str) -> dict[int, int]:
    """Returns what the table's rules have counted, or {} without the table. Two rules see the same packet."""
    counts: dict[int, int] = {}
    for port, packets in _COUNTED.findall(_listing(nftables, table)):
        counts[int(port)] = max(int(packets), counts.get(int(port), 0))
    return counts


def _listing(nftables: Nftables, table: str) -> str:
    try:
        return nftables.run(f"list table inet {table}")
    except EnvironmentProblem:
        return ""


def refused_packets() -> dict[tuple[str, int], int]:
    """Returns the packets that each firewall of this machine has refused, by its name and the port."""
    nftables = Nftables()
    refused: dict[tuple[str, int], int] = {}
    for table, lasting, held in _TABLES.findall(nftables.run("list tables")):
        for port, packets in packets_by_port(nftables, table).items():
            place = lasting or held, port
            refused[place] = max(packets, refused.get(place, 0))
    return refused
