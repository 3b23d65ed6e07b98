"""Runs one probe of a health check, with limits on its time, its output and the addresses it may reach."""

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable, Collection
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

import orjson
import structlog

from weft.host.shortage import is_shortage, raise_if_short_of_sockets
from weft.kernel.addresses import is_ip, join_host_port, split_host_port
from weft.kernel.outgoing.http1 import BadResponse, Streams
from weft.probing import http1, http2
from weft.probing.rules import AGENT, ProbeResult
from weft.protocol.check_kinds import PROBED, SCRIPT
from weft.telemetry.logs import without_secrets

from ..catalog.tables.checks import CRITICAL, PASSING, WARNING, Check, CheckDefinition
from .addresses import AddressPolicy
from .check_definition import TIMEOUT_DEFAULT_S
from .errors import ForbiddenAddress, InvalidDefinition, ProbeCannotRun
from .os_service import probe_os_service
from .probe_udp import probe_udp
from .scripts import ScriptPolicy, check_script_policy, run_script
from .sockets import address_policy, connect
from .status import CheckResult
from .wildcard_hosts import loopback_hosts, map_to_loopback

log = structlog.get_logger(__name__)

OUTPUT_BYTES_MAX = 4096  # enough for a person to read; the rest of a body is not received
PROBES_AT_ONCE_MAX = 64  # bounds sockets and memory
SCRIPTS_AT_ONCE_MAX = 16  # bounds the child processes


class Prober:
    def __init__(self, scripts: ScriptPolicy = ScriptPolicy.OFF) -> None:
        self._scripts = scripts
        # Checks share their slots only if they look up the same names, so a hanging look-up delays no other.
        self._slots: WeakValueDictionary[frozenset[str], asyncio.Semaphore] = WeakValueDictionary()
        self._script_slots = asyncio.Semaphore(SCRIPTS_AT_ONCE_MAX)

    async def probe(self, check: Check, hosts: Collection[str] = ()) -> CheckResult:
        """Runs the check once, and turns an error into a critical result. Raises ProbeCannotRun.

        `hosts` are the addresses and names of the check's service and node. A check registered over the
        network may reach only those.
        """
        try:
            raise_if_short_of_sockets()
            if check.type == SCRIPT:
                return await self._run_script(check.definition)
            return await self._run_probe(check, hosts)
        except (ForbiddenAddress, InvalidDefinition) as error:
            return CheckResult(CRITICAL, str(error))
        except (OSError, BadResponse, ValueError, MemoryError) as error:
            if is_shortage(error):
                raise ProbeCannotRun(os.strerror(getattr(error, "errno", errno.ENOMEM))) from error
            return CheckResult(CRITICAL, _format_error(error, check.definition))
        except Exception as error:  # a bug must not leave the last verdict standing for ever
            log.error("health check probe failed unexpectedly", check=check.id, exc_info=error)
            return CheckResult(CRITICAL, f"the probe itself failed ({type(error).__name__}): see the log")

    async def _run_probe(self, check: Check, hosts: Collection[str]) -> CheckResult:
        timeout_s = check.definition.timeout_ms / 1000 or TIMEOUT_DEFAULT_S
        *preferred, last = map_to_loopback(check)
        names = frozenset(host for host in (_host(last), *hosts) if not is_ip(host))
        async with self._slots.setdefault(names, asyncio.Semaphore(PROBES_AT_ONCE_MAX)):
            deadline = asyncio.get_running_loop().time() + timeout_s
            try:
                async with asyncio.timeout_at(deadline):
                    policy = await address_policy(check, hosts)
                for definition in preferred:
                    try:
                        return await _probe_by(deadline, check.type, definition, policy)
                    except OSError as error:  # if nothing listens there, try the next loopback address
                        if is_shortage(error) or isinstance(error, TimeoutError):
                            raise
                return await _probe_by(deadline, check.type, last, policy)
            except TimeoutError:
                return CheckResult(CRITICAL, f"timed out after {timeout_s:g} s")

    async def _run_script(self, definition: CheckDefinition) -> CheckResult:
        """Runs a script check, if the script policy still allows it. The policy may have changed."""
        check_script_policy(self._scripts, local=True)
        async with self._script_slots:
            return await run_script(definition)


async def _probe_by(
    deadline: float, kind: str, definition: CheckDefinition, policy: AddressPolicy
) -> CheckResult:
    """Runs one probe. Raises TimeoutError if it has no result by `deadline`."""
    if kind == "http":  # it keeps the deadline itself, because its status counts even if the body is late
        return await _probe_http(definition, policy, deadline)
    async with asyncio.timeout_at(deadline):
        return await PROBES[kind](definition, policy)


async def _probe_http(definition: CheckDefinition, policy: AddressPolicy, deadline: float) -> CheckResult:
    def connect_to(origin: http1.Origin) -> Awaitable[Streams]:
        host, *_ = loopback_hosts(origin.host) or (origin.host,)  # a redirect may name a wildcard too
        target = join_host_port(host.strip("[]"), origin.port)
        return connect(target, policy, definition, alpn="http/1.1" if origin.is_tls else None)

    method = definition.method.upper() or "GET"
    given: dict[str, list[str]] = orjson.loads(definition.header_json) if definition.header_json else {}
    fields = tuple((name, value) for name, values in given.items() for value in values)
    answer = await http1.probe(
        http1.Request(definition.http, method, fields, definition.body.encode()),
        connect_to,
        deadline,
        body_bytes_max=definition.output_bytes_max or OUTPUT_BYTES_MAX,
        redirects_max=0 if definition.disable_redirects else AGENT.redirects_max,
    )
    summary = f"HTTP {method} {without_secrets(definition.http)}: {answer.status} {answer.reason}"
    output = f"{summary} Output: {answer.body.decode(errors='replace')}"
    failure = WARNING if answer.status in AGENT.warning else CRITICAL
    return CheckResult(PASSING if answer.status in AGENT.passing else failure, output)


def _format_error(error: Exception, definition: CheckDefinition) -> str:
    if isinstance(error, ConnectionRefusedError):
        return f"connection refused on {_host_port(definition)}"
    return without_secrets(f"{_describe_target(definition)}: {str(error) or type(error).__name__}")


def _host(definition: CheckDefinition) -> str:
    return _host_port(definition).rpartition(":")[0].strip("[]")


def _host_port(definition: CheckDefinition) -> str:
    if not definition.http:
        return _describe_target(definition).partition("/")[0]
    parts = urlsplit(definition.http)
    return join_host_port(parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80))


def _describe_target(definition: CheckDefinition) -> str:
    targets = (*map(definition.target, PROBED), *definition.args[:1])
    return next(filter(None, targets), "")


async def _probe_tcp(definition: CheckDefinition, policy: AddressPolicy) -> CheckResult:
    _, writer = await connect(definition.tcp, policy, definition, alpn="" if definition.tcp_use_tls else None)
    writer.close()
    return CheckResult(PASSING, f"TCP connect {definition.tcp}: Success")


async def _probe_h2ping(definition: CheckDefinition, policy: AddressPolicy) -> CheckResult:
    alpn = None if definition.h2ping_plaintext else "h2"
    await http2.ping(connect(definition.h2ping, policy, definition, alpn=alpn))
    return CheckResult(PASSING, f"H2PING {definition.h2ping}: HTTP2 ping was successful")


async def _probe_grpc(definition: CheckDefinition, policy: AddressPolicy) -> CheckResult:
    """Calls grpc.health.v1: for the whole server (`host:port`), or one service (`host:port/service`)."""
    target, _, service = definition.grpc.partition("/")
    host, port = split_host_port(target)
    authority = join_host_port(definition.tls_server_name or host, port)
    scheme, alpn = (b"https", "h2") if definition.grpc_use_tls else (b"http", None)
    answer = await http2.check_grpc(
        connect(target, policy, definition, alpn=alpn), scheme, authority, service
    )
    if answer.result is ProbeResult.PASSED:
        return CheckResult(PASSING, f"gRPC check {definition.grpc}: success")
    failure = ": ".join(filter(None, (answer.status, answer.details)))
    return CheckResult(CRITICAL, f"gRPC check {definition.grpc}: {failure}")


PROBES: dict[str, Callable[[CheckDefinition, AddressPolicy], Awaitable[CheckResult]]] = {
    "tcp": _probe_tcp,
    "udp": probe_udp,
    "grpc": _probe_grpc,
    "h2ping": _probe_h2ping,
    "os_service": lambda definition, _: probe_os_service(definition),
}
"""One for each kind in PROBED, except HTTP."""
