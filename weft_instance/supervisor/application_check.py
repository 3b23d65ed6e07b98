"""Whether an application is ready: it listens on loopback, and passes its HTTP and gRPC checks."""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from weft.host.listening import Listener, listeners
from weft.host.own_address import address_family
from weft.host.shortage import is_shortage, raise_if_short_of_sockets
from weft.kernel import dialling
from weft.kernel.addresses import is_loopback, join_host_port
from weft.kernel.outgoing.http1 import BadResponse
from weft.probing import http1, http2
from weft.probing.rules import SUPERVISOR, ProbeResult

from .core import HealthResult

LOOPBACK = ("127.0.0.1", "::1")
CONNECT_S = 1.0
CHECK_TIMEOUT_S = 4.0  # the timeout of each check; HTTP and gRPC together must fit well within the TTL
BODY_BYTES_MAX = 1024 * 1024  # read only because an application may log an error if its client leaves early

Find = Callable[[int], list[Listener]]
"""Replaces `listeners`, so that the steps of one check can share a look-up."""


@dataclass(frozen=True, slots=True)
class Checks:
    """The checks to run. Port 0 is the application's default port; `grpc_service` "" is the whole server."""

    http_path: str = ""
    http_port: int = 0
    grpc_service: str | None = None
    grpc_port: int = 0
    other_ports: tuple[int, ...] = ()  # must listen too
    public_ports: frozenset[int] = frozenset()  # other machines may call them


def listeners_at(host: str, port: int) -> frozenset[int]:
    """Returns the inodes of the listeners that are bound to exactly this address."""
    return frozenset(listener.inode for listener in listeners(port) if listener.host == host)


def exposed_addresses(
    ports: Iterable[int], foreign: frozenset[int] = frozenset(), find: Find | None = None
) -> tuple[str, ...]:
    """Returns the non-loopback addresses at which sockets listen on these ports.

    `foreign` holds the inodes of other programs' sockets, which are ignored.
    """
    own = (
        (listener.host, port)
        for port in ports
        for listener in (find or listeners)(port)
        if listener.inode not in foreign
    )
    return tuple(sorted({join_host_port(host, port) for host, port in own if not is_loopback(host)}))


async def check(
    port: int, checks: Checks, foreign: frozenset[int] = frozenset(), find: Find | None = None
) -> HealthResult:
    """Runs all checks. Raises OSError if this process lacks what they need, such as a descriptor."""
    raise_if_short_of_sockets()
    verdict = await check_listening(port, foreign, find)
    if not verdict.is_healthy:
        return verdict
    for other in checks.other_ports:
        if not (there := await check_listening(other, foreign, find)).is_healthy:
            return there._replace(host=verdict.host)
    if checks.http_path:
        at = await check_listening(checks.http_port) if checks.http_port else verdict
        if at.is_healthy:
            at = await _check_http(at.host, checks.http_port or port, checks.http_path)
        verdict = at._replace(host=verdict.host)
    if verdict.is_healthy and checks.grpc_service is not None:
        verdict = await _check_grpc(verdict.host, checks.grpc_port or port, checks.grpc_service)
    return verdict


async def check_listening(
    port: int, foreign: frozenset[int] = frozenset(), find: Find | None = None
) -> HealthResult:
    """Checks that the application listens on `port` at a loopback address, and returns the result.

    Sockets with an inode in `foreign` belong to other programs, and do not count. If no listener is visible,
    it tries to connect, since a firewall may forward the port.
    """
    is_taken = False
    found = (find or listeners)(port)
    for host in LOOPBACK:
        taking = [listener for listener in found if listener.accepts_host(host)]
        if taking and all(listener.inode in foreign for listener in taking):
            is_taken = True
            continue
        if bool(taking) or await asyncio.to_thread(_can_connect, host, port):
            return HealthResult(True, f"port {port} takes connections", host)
    if is_taken:
        note = f"port {port} was taken before the application started; end that process, or change --port"
        return HealthResult(False, note, is_misconfigured=True)
    own = (listener for listener in found if listener.inode not in foreign)
    if elsewhere := [listener.host for listener in own if not any(map(listener.accepts_host, LOOPBACK))]:
        address = join_host_port(elsewhere[0], port)
        note = f"the application listens on {address} only; bind it to 127.0.0.1 or ::1"
        return HealthResult(False, note, is_misconfigured=True)
    return HealthResult(False, f"nothing listens on port {port}")


def _can_connect(host: str, port: int) -> bool:
    with contextlib.suppress(OSError), socket.socket(address_family(host)) as probe:
        probe.settimeout(CONNECT_S)
        probe.connect((host, port))
        return bool(probe.getsockname() != probe.getpeername())  # TCP lets a socket connect to itself
    return False


async def _check_http(host: str, port: int, path: str) -> HealthResult:
    try:
        answer = await http1.probe(
            http1.Request(f"http://{join_host_port(host, port)}{path}"),
            lambda origin: dialling.open_connection(origin.host, origin.port),
            asyncio.get_running_loop().time() + CHECK_TIMEOUT_S,
            body_bytes_max=BODY_BYTES_MAX,
            redirects_max=SUPERVISOR.redirects_max,
        )
    except TimeoutError:
        return _verdict(ProbeResult.UNSERVED, f"GET {path}: no response within {CHECK_TIMEOUT_S:g} s", host)
    except (OSError, BadResponse) as error:
        if is_shortage(error):
            raise
        why = error if isinstance(error, BadResponse) else "no response on the connection"
        return _verdict(ProbeResult.FAILED, f"GET {path}: {why}", host)
    return _verdict(SUPERVISOR.judge(answer.status), f"GET {path}: {answer.status}", host)


async def _check_grpc(host: str, port: int, service: str) -> HealthResult:
    try:
        async with asyncio.timeout(CHECK_TIMEOUT_S):
            opening = dialling.open_connection(host, port)
            answer = await http2.check_grpc(opening, b"http", join_host_port(host, port), service)
    except (OSError, BadResponse) as error:
        if is_shortage(error):
            raise
        status = "DEADLINE_EXCEEDED" if isinstance(error, TimeoutError) else "UNAVAILABLE"
        answer = http2.GrpcAnswer(ProbeResult.UNSERVED, status)
    return _verdict(answer.result, f"gRPC health of {service or 'the server'}: {answer.status}", host)


def _verdict(result: ProbeResult, note: str, host: str) -> HealthResult:
    if result is ProbeResult.PASSED:
        return HealthResult(True, note, host)
    return HealthResult(False, note, host, failure=result)
