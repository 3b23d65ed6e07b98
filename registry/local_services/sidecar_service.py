"""Expands `Connect.SidecarService` into the proxy's own registration, with Consul's defaults."""

import ipaddress
from dataclasses import replace

from weft.kernel.addresses import join_host_port
from weft.protocol.machines import SIDECAR_SUFFIX

from ..catalog.listen_address import listener_address
from ..catalog.tables.checks import CRITICAL, Check, CheckDefinition
from ..catalog.tables.services import CONNECT_PROXY, Proxy, Service
from ..errors import InvalidCommand
from .errors import InvalidDefinition
from .service_definition import ServiceSpec

LOOPBACK = "127.0.0.1"
LISTEN_CHECK_NAME = "Connect Sidecar Listening"
LISTEN_CHECK_INTERVAL_MS = 1_000
"""The interval of a sidecar's TCP check. Consul uses 10 s, but a loopback connect is cheap. With 1 s, traffic
reaches a new sidecar sooner, and avoids a dead one sooner."""


def sidecar_id(service_id: str) -> str:
    return service_id + SIDECAR_SUFFIX


def expand_sidecar(
    parent: ServiceSpec, port: int, node_address: str, *, is_from_here: bool = True
) -> ServiceSpec:
    """Returns the proxy of `parent`, listening on `port`. Raises InvalidDefinition.

    Tags and metadata default to the parent's, because Nomad compares them. The default checks are a TCP check
    of the listener and an alias of the application. The TCP check may use loopback only if `is_from_here`.
    """
    spec = parent.sidecar
    if spec is None:
        raise ValueError("the definition has no SidecarService")
    application = parent.service
    service = spec.service
    if service.kind not in ("", CONNECT_PROXY):
        raise InvalidDefinition("Invalid SidecarService: Kind cannot be set")
    row = replace(
        service,
        id=sidecar_id(application.id),
        name=service.name or application.name + SIDECAR_SUFFIX,
        kind=CONNECT_PROXY,
        port=port,
        tags=service.tags or application.tags,
        meta=service.meta or application.meta,
        proxy=_build_proxy(service.proxy, application),
    )
    checks = spec.checks
    if not spec.checks_given:
        host, port = _check_target(row, node_address, is_from_here)
        checks = _default_checks(row, application, host, port)
    attached = tuple(_attach_check(check, row, n, len(checks)) for n, check in enumerate(checks, 1))
    return ServiceSpec(row, attached, True)


def _build_proxy(defined: Proxy | None, application: Service) -> Proxy:
    proxy = defined or Proxy(destination_service="")
    if proxy.destination_service not in ("", application.name):
        raise InvalidDefinition("Invalid SidecarService: Proxy.DestinationServiceName cannot be set")
    if proxy.destination_service_id not in ("", application.id):
        raise InvalidDefinition("Invalid SidecarService: Proxy.DestinationServiceID cannot be set")
    socket_path = proxy.local_socket_path or application.socket_path
    return replace(
        proxy,
        destination_service=application.name,
        destination_service_id=application.id,
        local_address=proxy.local_address or ("" if socket_path else LOOPBACK),
        local_port=proxy.local_port or (0 if socket_path else application.port),
        local_socket_path=socket_path,
    )


def _check_target(row: Service, node_address: str, is_from_here: bool) -> tuple[str, int]:
    """The address for the sidecar's TCP check. A wildcard becomes loopback if the check may use loopback."""
    try:
        host, port = listener_address(row, node_address)
    except InvalidCommand as error:
        raise InvalidDefinition(f"Invalid SidecarService: {error}") from None
    if ipaddress.ip_address(host).is_unspecified:
        host = LOOPBACK if is_from_here else row.address or node_address
    return host, port


def _default_checks(row: Service, application: Service, host: str, port: int) -> tuple[Check, ...]:
    target = join_host_port(host, port)
    listening = Check(
        node=row.node,
        id="",
        name=LISTEN_CHECK_NAME,
        status=CRITICAL,
        service_id=row.id,
        type="tcp",
        definition=CheckDefinition(tcp=target, interval_ms=LISTEN_CHECK_INTERVAL_MS),
    )
    aliasing = Check(
        node=row.node,
        id="",
        name=f"Connect Sidecar Aliasing {application.id}",
        status=CRITICAL,
        service_id=row.id,
        type="alias",
        definition=CheckDefinition(alias_service=application.id),
    )
    return (listening, aliasing)


def _attach_check(check: Check, row: Service, n: int, count: int) -> Check:
    """Attaches a check to the proxy. The check gets a default id, unless the caller chose an id."""
    default_id = f"service:{row.id}" + (f":{n}" if count > 1 else "")
    # The ids "service:" and "service::<n>" are defaults that were built before the proxy had an id.
    unnamed = check.id in ("", "service:") or check.id.startswith("service::")
    chosen = default_id if unnamed else check.id
    return replace(check, id=chosen, service_id=row.id)
