"""Queries this machine's supervisors and proxies on their abstract sockets, without a token or root."""

import re
import socket
import struct
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec

from weft.kernel.troubles import HUNG_S, Trouble
from weft.protocol.scraping import METRICS_SOCKET_PREFIX, PAGE_BYTES_MAX, metrics_socket
from weft_instance.supervisor.status import Status, socket_prefix

THREADS_MAX = 64
RECOUNT_S = 1.5  # a counter that grows in this time shows calls that fail now
_PEER = struct.Struct("3i")  # SO_PEERCRED: pid, uid, gid
_SAMPLE = re.compile(r"^(weft_trouble|weft_errors_total)\{(.*)\} ([\d.e+]+)$", re.MULTILINE)
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


@dataclass(frozen=True, slots=True)
class LocalProxy:
    """What doctor found out about a local sidecar or gateway, and its supervisor.

    A proxy without a supervisor is identified only by its pid.
    """

    service: str = ""
    id: str = ""
    status: Status | None = None
    pid: int = 0
    is_frozen: bool = False
    troubles: tuple[Trouble, ...] = ()  # the faults that the proxy reports, not those of its supervisor
    unserved: Mapping[str, float] = field(default_factory=dict)  # calls that found no instance, by service
    address: str = ""  # the socket of its metrics


def probe_local_proxies(registries: Sequence[str], *, finds_unsupervised: bool) -> list[LocalProxy]:
    """Returns the state of the local proxies whose supervisors use one of `registries`.

    `finds_unsupervised` adds the proxies without such a supervisor, whose registry cannot be determined.
    """
    names = _abstract_sockets()
    prefixes = tuple(f"\0{socket_prefix(registry)}" for registry in registries)
    with ThreadPoolExecutor(THREADS_MAX) as threads:
        found = [
            *filter(None, threads.map(_ask_supervisor, (name for name in names if name.startswith(prefixes))))
        ]
        supervisors = {proxy.pid for proxy in found} - {0}
        known = {proxy.address for proxy in found}
        if finds_unsupervised:
            others = (name for name in names if name.startswith(METRICS_SOCKET_PREFIX) and name not in known)
            found += (LocalProxy(address=address) for address in others)
        return [
            proxy
            for proxy in threads.map(_ask_proxy, found)
            if proxy.id or supervisors.isdisjoint((proxy.pid, _parent(proxy.pid)))
        ]


def with_recent_failures(proxies: Sequence[LocalProxy]) -> list[LocalProxy]:
    """Samples again the proxies that have counted calls without a usable instance, and returns only those.

    The second sample is taken after a short wait (RECOUNT_S). Each result's `unserved` holds only the calls
    that failed in that interval.
    """
    with ThreadPoolExecutor(THREADS_MAX) as threads:
        return list(threads.map(_recount, (proxy for proxy in proxies if proxy.unserved)))


def _recount(before: LocalProxy) -> LocalProxy:
    time.sleep(RECOUNT_S)
    grown = {
        service: count - before.unserved.get(service, 0)
        for service, count in _ask_proxy(before).unserved.items()
    }
    return replace(before, unserved={service: count for service, count in grown.items() if count > 0})


def _abstract_sockets() -> list[str]:
    try:
        table = Path("/proc/net/unix").read_text(errors="replace")
    except OSError:
        return []
    return sorted({f"\0{name}" for name in re.findall(r" @(weft-.*)", table)})


def _ask_supervisor(address: str) -> LocalProxy | None:
    service, _, instance = address.partition("/")[2].partition("/")
    pid, answer = _exchange(address, b"")
    found = LocalProxy(service, instance or service, pid=pid, is_frozen=answer is None)
    if answer is None:
        return found
    try:
        status = msgspec.json.decode(answer, type=Status)
    except msgspec.DecodeError:  # it has just exited
        return None
    return replace(found, status=status, address=status.instance_key and metrics_socket(status.instance_key))


def _ask_proxy(proxy: LocalProxy) -> LocalProxy:
    if not proxy.address:
        return proxy
    pid, page = _exchange(proxy.address, b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
    troubles = []
    unserved = dict[str, float]()
    for name, text, value in _SAMPLE.findall((page or b"").decode(errors="replace")):
        labels = dict(_LABEL.findall(text))
        if name == "weft_trouble":
            troubles.append(Trouble(labels.get("part", ""), labels.get("fault", "")))
        elif (labels.get("direction"), labels.get("reason")) == ("outbound", "no_instance"):
            called = labels.get("destination", "")
            with suppress(ValueError):
                unserved[called] = unserved.get(called, 0) + float(value)
    return replace(
        proxy, pid=pid or proxy.pid, is_frozen=page is None, troubles=tuple(troubles), unserved=unserved
    )


def _exchange(address: str, request: bytes) -> tuple[int, bytes | None]:
    """Sends `request` to a Unix socket, and returns the listener's pid and its response.

    The response is None after a time-out, and b"" if the listener is gone.
    """
    pid = 0
    with socket.socket(socket.AF_UNIX) as asking, asking.makefile("rb") as answer:
        asking.settimeout(HUNG_S)
        try:
            asking.connect(address)
            pid = _PEER.unpack(asking.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))[0]
            if request:
                asking.sendall(request)
            return pid, answer.read(PAGE_BYTES_MAX)
        except TimeoutError, BlockingIOError:  # the second means that its backlog is full
            return pid, None
        except OSError:
            return pid, b""


def _parent(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[1])
    except OSError:
        return 0
