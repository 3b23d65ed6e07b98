"""Runs one probe of a health check, with limits on its time, its output and the addresses it may reach."""

import asyncio
import errno
import os
from base64 import b64encode
from collections.abc import Awaitable, Callable, Collection
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

import orjson
import structlog
from multidict import CIMultiDict
from yarl import URL

from weft.host.shortage import is_shortage, raise_if_short_of_sockets
from weft.kernel.addresses import is_ip, join_host_port, split_host_port
from weft.kernel.outgoing import http1
from weft.kernel.outgoing.http1 import BadResponse
from weft.probing import http2
from weft.probing.rules import AGENT, HTTP_FIELDS, ProbeResult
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
from .wildcard_hosts import map_to_loopback

log = structlog.get_logger(__name__)

OUTPUT_BYTES_MAX = 4096  # enough for a person to read; the rest of a body is not received
PROBES_AT_ONCE_MAX = 64  # bounds sockets and memory
SCRIPTS_AT_ONCE_MAX = 16  # bounds the child processes
_REDIRECTS = (301, 302, 303, 307, 308)
_CREDENTIALS = ("Authorization", "Proxy-Authorization", "Cookie")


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
            try:
                async with asyncio.timeout(timeout_s):
                    run_probe = PROBES[check.type]
                    policy = await address_policy(check, hosts)
                    for definition in preferred:
                        try:
                            return await run_probe(definition, policy)
                        except OSError as error:  # if nothing listens there, try the next loopback address
                            if is_shortage(error):
                                raise
                    return await run_probe(last, policy)
            except TimeoutError:
                return CheckResult(CRITICAL, f"timed out after {timeout_s:g} s")

    async def _run_script(self, definition: CheckDefinition) -> CheckResult:
        """Runs a script check, if the script policy still allows it. The policy may have changed."""
        check_script_policy(self._scripts, local=True)
        async with self._script_slots:
            return await run_script(definition)


async def _probe_http(definition: CheckDefinition, policy: AddressPolicy) -> CheckResult:
    method = definition.method.upper() or "GET"
    summary = f"HTTP {method} {without_secrets(definition.http)}"
    url = URL(definition.http)
    body = definition.body.encode()
    given: dict[str, list[str]] = orjson.loads(definition.header_json) if definition.header_json else {}
    headers = CIMultiDict((name, value) for name, values in given.items() for value in values)
    for _ in range(1 + AGENT.redirects_max):
        if url.scheme not in ("http", "https") or not url.raw_host:
            raise BadResponse("redirected to a location that is no http:// or https:// URL")
        if url.user or url.password:
            secret = f"{url.user or ''}:{url.password or ''}".encode("latin-1")
            headers["Authorization"] = f"Basic {b64encode(secret).decode()}"
        target = join_host_port(url.raw_host, url.port or 0)
        head = http1.encode_head(f"{method} {url.raw_path_qs}", _with_defaults(headers, method, url, body))
        opening = connect(target, policy, definition, alpn="http/1.1" if url.scheme == "https" else None)
        async with http1.exchange(opening, head + body) as response:
            status = response.status
            location = response.fields.get(b"location")
            if status not in _REDIRECTS or not location or definition.disable_redirects:
                shown = await response.read_body(definition.output_bytes_max or OUTPUT_BYTES_MAX)
                output = f"{summary}: {status} {response.reason} Output: {shown.decode(errors='replace')}"
                failure = WARNING if status in AGENT.warning else CRITICAL
                return CheckResult(PASSING if status in AGENT.passing else failure, output)
        if (status == 303 and method != "HEAD") or (status < 303 and method == "POST"):
            method = "GET"
            body = b""
            headers.popall("Content-Length", None)
        before = url
        url = url.join(URL(location.decode(errors="replace")))
        if (url.scheme, url.raw_host, url.port) != (before.scheme, before.raw_host, before.port):
            for name in _CREDENTIALS:
                headers.popall(name, None)
    raise BadResponse(f"more than {AGENT.redirects_max} redirects")


def _with_defaults(headers: CIMultiDict[str], method: str, url: URL, body: bytes) -> CIMultiDict[str]:
    """There is no Accept-Encoding, because the body is shown without decompression."""
    fields = CIMultiDict(Host=url.host_port_subcomponent or "", Accept="*/*", **HTTP_FIELDS)
    if body or method in ("POST", "PUT", "PATCH"):
        fields.update({"Content-Type": "application/octet-stream", "Content-Length": str(len(body))})
    fields.update(headers)
    return fields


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
    "http": _probe_http,
    "tcp": _probe_tcp,
    "udp": probe_udp,
    "grpc": _probe_grpc,
    "h2ping": _probe_h2ping,
    "os_service": lambda definition, _: probe_os_service(definition),
}
"""One for each kind in PROBED."""
