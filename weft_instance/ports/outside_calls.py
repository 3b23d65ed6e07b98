"""Finds out whether other machines use a port, before it is closed."""

import contextlib
import os
import re
import time
from collections.abc import Iterator, Set
from pathlib import Path

from weft.host.own_address import is_local_address
from weft.kernel.addresses import is_loopback
from weft.kernel.errors import EnvironmentProblem

from .firewall import packets_by_port
from .nftables import Nftables

WATCH_S = 3.0  # a caller that closes first leaves no trace, so the next one is awaited
_AFTER_NAT = 300
_NETWORK = Path("/proc/self/net")
# Both addresses and the local port, in hexadecimal, of a socket that does not listen.
_SOCKET = re.compile(r": (\w+):(\w{4}) (\w+):\w{4} (?!0A)")
_LOOPBACK = re.compile(r"(0{16}FFFF0000)?\w{6}7F")
_TRACKED = re.compile(r" tcp .*? src=(\S+) dst=(\S+) sport=\d+ dport=(\d+) .*\[ASSURED\]")


def ports_in_use(ports: Set[int]) -> frozenset[int]:
    """Returns those with a connection from another machine: open, lately closed, or made in WATCH_S."""
    used = frozenset(ports & {*_with_sockets(), *_tracked(ports)})
    return used | _watch(ports - used)


def _with_sockets() -> Iterator[int]:
    for local, port, remote in _SOCKET.findall(_read("tcp") + _read("tcp6")):
        if local != remote and not _LOOPBACK.fullmatch(local):
            yield int(port, 16)


def _tracked(ports: Set[int]) -> Iterator[int]:
    """A connection to a container's published port has no socket here."""
    for source, destination, port in _TRACKED.findall(_read("nf_conntrack")):
        is_from_outside = int(port) in ports and source != destination and not is_loopback(destination)
        if is_from_outside and is_local_address(destination):
            yield int(port)


def _read(name: str) -> str:
    try:
        return (_NETWORK / name).read_text()
    except OSError:
        return ""


def _watch(ports: Set[int]) -> frozenset[int]:
    """Counts the handshakes that are answered, and so none that a firewall stops."""
    if not ports:
        return frozenset()
    table = f"weft_watch_{os.getpid()}"
    answer = "tcp flags & (syn|ack) == syn|ack fib saddr type local"
    with contextlib.suppress(EnvironmentProblem):
        nftables = Nftables()
        nftables.run(
            f"add table inet {table} {{ flags owner; }}",  # so that none stays if this process ends
            f"add chain inet {table} out {{ type filter hook postrouting priority {_AFTER_NAT}; }}",
            *(f"add rule inet {table} out oif != lo tcp sport {port} {answer} counter" for port in ports),
        )
        try:
            time.sleep(WATCH_S)
            return frozenset(port for port, packets in packets_by_port(nftables, table).items() if packets)
        finally:
            nftables.run(f"delete table inet {table}")
    return frozenset()
