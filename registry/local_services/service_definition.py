"""Reads a service's definition, the body of `PUT /v1/agent/service/register`."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Annotated, Any, NotRequired, TypedDict

import orjson

from weft.answers import catalog as answers
from weft.answers.marks import UNLISTED, ReadBy, Reading
from weft.formats.json_body import decode_object
from weft.formats.reader import either, read
from weft.kernel.addresses import is_loopback_ip
from weft.protocol.transparent import TRANSPARENT

from ..acl.access import Access
from ..acl.caller import UNRESTRICTED, Caller
from ..catalog.named_ports import NamedPort
from ..catalog.tables.checks import Check
from ..catalog.tables.services import CONNECT_PROXY, GATEWAY_KINDS, Proxy, Service, TaggedAddress, Upstream
from ..config_entries.peer_name import PEER_NAME, PEER_NAME_HINT
from .check_definition import CheckDefinitionBody, CheckSpec, clamp_durations, to_check_spec
from .errors import InvalidDefinition

META_PAIRS_MAX = 64  # Consul's documented bounds of service metadata
META_KEY = re.compile(r"[A-Za-z0-9_-]{1,128}")
META_VALUE_CHARS_MAX = 512
WEIGHT_MAX = 65535
PORT_MAX = 65535
CHECKS_MAX = 64  # checks per service
_SOCKET_MODE = re.compile(r"0?[0-7]{3}")
_STORED_AS_SENT = (
    "MeshGateway",
    "Expose",
    "TransparentProxy",
    "MutualTLSMode",
    "EnvoyExtensions",
    "AccessLogs",
)


def _refuse_other_tenant(value: object, path: str) -> None:
    if read(str, value, path) not in ("", "default"):
        raise InvalidDefinition(f'Invalid {path.rpartition(".")[2]}: omit it or use "default"')


class DefaultTenancy(TypedDict, total=False):
    Namespace: Annotated[Any, ReadBy(_refuse_other_tenant), UNLISTED]
    Partition: Annotated[Any, ReadBy(_refuse_other_tenant), UNLISTED]


class _Connect(TypedDict, total=False):
    Native: Annotated[bool, "The application speaks the mesh's TLS itself."]
    SidecarService: Annotated[ServiceDefinition, "Also registers a sidecar. `{}` takes all defaults."]


@Reading(is_lenient=True)
class _Named(TypedDict):
    Name: Annotated[str, "The service's name. Only a `SidecarService` may lack it."]
    Service: Annotated[str, "The same as `Name`."]


@Reading(ignores=("Token",))  # an ACL token is never stored with the service
class ServiceDefinition(answers.Instance, _Named, DefaultTenancy):
    Check: NotRequired[CheckDefinitionBody]
    Checks: NotRequired[list[CheckDefinitionBody]]
    Connect: _Connect


INLINE = (_Connect,)


@dataclass(frozen=True, slots=True)
class ServiceSpec:
    """A service as the client defined it. If the `sidecar` has port 0, the agent chooses a port."""

    service: Service
    checks: tuple[Check, ...]
    checks_given: bool  # True even for an empty list of checks
    sidecar: ServiceSpec | None = None


@dataclass(frozen=True, slots=True)
class NodeRef:
    node: str
    datacenter: str


def parse_service(body: bytes, home: NodeRef, caller: Caller = UNRESTRICTED) -> ServiceSpec:
    """Reads a registration. Raises Undecodable (not the right JSON), InvalidDefinition, PermissionDenied."""
    raw = decode_object(body)
    if not (name := either(read(_Named, raw), "Name", "Service")):
        raise InvalidDefinition("Missing service name")
    if caller.runs is None:  # or else the right depends on the instance's id and kind
        caller.require("service", name, Access.WRITE)  # authorize before the costly parsing
    return _to_spec(read(ServiceDefinition, raw), home, "")


def _to_spec(body: ServiceDefinition, home: NodeRef, prefix: str) -> ServiceSpec:
    connect = body["Connect"]
    name = either(body, "Name", "Service", prefix)
    service = to_service(body, name, home, prefix, is_native=connect.get("Native", False))
    checks = _to_checks(body, service, prefix)
    sidecar = _to_sidecar(connect["SidecarService"], service, home) if "SidecarService" in connect else None
    return ServiceSpec(service, checks, "Check" in body or "Checks" in body, sidecar)


def _to_sidecar(body: ServiceDefinition, application: Service, home: NodeRef) -> ServiceSpec:
    for name in ("ID", "Connect"):
        if body.get(name):
            raise InvalidDefinition(f"Invalid SidecarService: {name} cannot be set")
    if application.connect_native:
        raise InvalidDefinition("Invalid SidecarService: a Connect native service cannot have a sidecar")
    if application.is_gateway:
        raise InvalidDefinition("Invalid SidecarService: a gateway cannot have a sidecar; omit it")
    return _to_spec(body, home, "Connect.SidecarService.")


def to_service(body: answers.Instance, name: str, home: NodeRef, prefix: str, *, is_native: bool) -> Service:
    """Validates an instance, whose fields' paths begin with `prefix`. Raises InvalidDefinition."""
    port, ports = _ports(body, prefix)
    weight_passing, weight_warning = _weights(body["Weights"])
    service = Service(
        node=home.node,
        id=body["ID"] or name,
        name=name,
        datacenter=home.datacenter,
        kind=_kind(body.get("Kind", "")),
        tags=tuple(body["Tags"]),
        address=_address(body["Address"]),
        port=port,
        ports=ports,
        socket_path=body.get("SocketPath", ""),
        tagged_addresses={
            tag: TaggedAddress(entry["Address"], _port(entry, "Port", f"{prefix}TaggedAddresses.{tag[:50]}."))
            for tag, entry in sorted(body.get("TaggedAddresses", {}).items())
        },
        meta=_meta(body["Meta"]),
        enable_tag_override=body["EnableTagOverride"],
        proxy=_to_proxy(body["Proxy"], f"{prefix}Proxy.") if "Proxy" in body else None,
        locality_json=_canonical_json(body.get("Locality")),
        weight_passing=weight_passing,
        weight_warning=weight_warning,
        connect_native=is_native,
    )
    if service.is_gateway and service.proxy == Proxy(""):
        # Drop a gateway's empty proxy, as the catalog does. Otherwise anti-entropy would see a difference.
        service = replace(service, proxy=None)
    _validate_proxy(service)
    return service


def _kind(kind: str) -> str:
    if kind not in ("", CONNECT_PROXY, *GATEWAY_KINDS):
        gateways = ", ".join(GATEWAY_KINDS)
        raise InvalidDefinition(
            f'Invalid Kind "{kind[:50]}": use "" or "{CONNECT_PROXY}", or one of {gateways}'
        )
    return kind


def _address(address: str) -> str:
    if address in ("0.0.0.0", "::", "[::]"):
        raise InvalidDefinition("Invalid service address")
    return address


def _port(body: Mapping[str, Any], name: str, prefix: str) -> int:
    port: int = body.get(name, 0)
    if not 0 <= port <= PORT_MAX:
        raise InvalidDefinition(f"Invalid {prefix}{name}: must be between 0 and {PORT_MAX}")
    return port


def _ports(body: answers.Instance, prefix: str) -> tuple[int, tuple[NamedPort, ...]]:
    """Returns a service's default port number and its named ports.

    The default is the port marked `Default`, else the field `Port`, else the first named port.
    """
    listed = body.get("Ports", [])
    ports = tuple(
        NamedPort(named["Name"], _port(named, "Port", f"{prefix}Ports[{at}]."))
        for at, named in enumerate(listed)
    )
    defaults = {_port(body, "Port", prefix), *(named["Port"] for named in listed if named["Default"])} - {0}
    if len(defaults) > 1:
        raise InvalidDefinition("Invalid Ports: mark only one as Default, and omit Port")
    return min(defaults, default=ports[0].port if ports else 0), ports


def _meta(meta: dict[str, str]) -> dict[str, str]:
    if len(meta) > META_PAIRS_MAX:
        raise InvalidDefinition(f"Invalid Service Meta: more than {META_PAIRS_MAX} pairs")
    for key, value in meta.items():
        if not META_KEY.fullmatch(key):
            raise InvalidDefinition(
                f"Invalid Service Meta: key {key[:130]!r}: use 1-128 letters, digits, - and _"
            )
        if len(value) > META_VALUE_CHARS_MAX:
            raise InvalidDefinition(
                f"Invalid Service Meta: value of {key!r} is over {META_VALUE_CHARS_MAX} characters"
            )
    return meta


def _weights(weights: answers.Weights) -> tuple[int, int]:
    given = (weights["Passing"], weights["Warning"])
    passing, warning = given if any(given) else (1, 1)  # Go clients send 0 for unset
    if not 1 <= passing <= WEIGHT_MAX or not 0 <= warning <= WEIGHT_MAX:
        raise InvalidDefinition(
            f"Invalid Weights: Passing must be between 1 and {WEIGHT_MAX}, Warning between 0 and {WEIGHT_MAX}"
        )
    return passing, warning


def _to_checks(body: ServiceDefinition, service: Service, prefix: str) -> tuple[Check, ...]:
    specs = [spec for path, check in listed_checks(body, prefix) if (spec := to_check_spec(check, path))]
    if len(specs) > CHECKS_MAX:
        raise InvalidDefinition(f"Invalid check: more than {CHECKS_MAX} checks for one service")
    return build_checks(service, specs)


def listed_checks(body: Mapping[str, Any], prefix: str) -> list[tuple[str, Any]]:
    """Returns a body's `Check` and `Checks`, each after the prefix of its fields' paths."""
    single = [(f"{prefix}Check.", body["Check"])] if "Check" in body else []
    return single + [(f"{prefix}Checks[{at}].", check) for at, check in enumerate(body.get("Checks", ()))]


def build_checks(service: Service, specs: list[CheckSpec]) -> tuple[Check, ...]:
    """Builds a service's checks. Default ids are Consul's: `service:<id>`, plus `:<n>` for several checks."""
    rows = []
    for n, spec in enumerate(specs, 1):
        default_id = f"service:{service.id}" + (f":{n}" if len(specs) > 1 else "")
        row = spec.to_check(service.node, service.id, default_id, f"Service '{service.name}' check")
        rows.append(replace(row, definition=clamp_durations(row.definition)))
    if len({row.id for row in rows}) != len(rows):
        raise InvalidDefinition("Invalid check: two checks of one service have the same CheckID")
    return tuple(rows)


def _to_proxy(body: answers.Proxy, prefix: str) -> Proxy:
    mode = body.get("Mode", "")
    if mode not in ("", "direct", TRANSPARENT):
        raise InvalidDefinition(f'Invalid Proxy.Mode "{mode[:50]}": use "", "direct" or "{TRANSPARENT}"')
    return Proxy(
        destination_service=body.get("DestinationServiceName", ""),
        destination_service_id=body.get("DestinationServiceID", ""),
        local_address=body.get("LocalServiceAddress", ""),
        local_port=_port(body, "LocalServicePort", prefix),
        local_socket_path=body.get("LocalServiceSocketPath", ""),
        mode=mode,
        config_json=_canonical_json(body.get("Config")),
        upstreams=_to_upstreams(body.get("Upstreams", []), mode, prefix),
        rest_json=_opaque_fields(body, _STORED_AS_SENT),
    )


def _to_upstreams(bodies: list[answers.ProxyUpstream], mode: str, prefix: str) -> tuple[Upstream, ...]:
    upstreams = tuple(_to_upstream(body, mode, f"{prefix}Upstreams[{at}].") for at, body in enumerate(bodies))
    listens = [
        (row.local_bind_address or "127.0.0.1", row.local_bind_port, row.local_bind_socket_path)
        for row in upstreams
        if row.has_listener
    ]
    if len(set(listens)) != len(listens):
        raise InvalidDefinition("Invalid Upstreams: two upstreams listen on the same local address")
    return upstreams


def _to_upstream(body: answers.ProxyUpstream, mode: str, prefix: str) -> Upstream:
    if body.get("DestinationType", "") not in ("", "service"):
        raise InvalidDefinition(f"Invalid {prefix}DestinationType: only services can be upstreams")
    for name in ("DestinationNamespace", "DestinationPartition"):
        if body.get(name, "") not in ("", "default"):
            raise InvalidDefinition(f"Invalid {prefix}{name}: not supported; omit it")
    upstream = Upstream(
        destination_name=body.get("DestinationName", ""),
        local_bind_port=_port(body, "LocalBindPort", prefix),
        local_bind_address=body.get("LocalBindAddress", ""),
        local_bind_socket_path=body.get("LocalBindSocketPath", ""),
        local_bind_socket_mode=body.get("LocalBindSocketMode", ""),
        datacenter=body.get("Datacenter", ""),
        config_json=_canonical_json(body.get("Config")),
        rest_json=_opaque_fields(body, ("MeshGateway",)),
        destination_peer=_peer(body.get("DestinationPeer", ""), prefix),
        destination_port=body.get("DestinationPort", ""),
        destination_instance=body.get("DestinationInstance", ""),
    )
    _validate_upstream(upstream, prefix, needs_listener=mode != TRANSPARENT)
    return upstream


def _peer(peer: str, prefix: str) -> str:
    if peer and not PEER_NAME.fullmatch(peer):
        raise InvalidDefinition(f"Invalid {prefix}DestinationPeer: {PEER_NAME_HINT}")
    return "" if peer == "default" else peer


def _validate_upstream(upstream: Upstream, prefix: str, *, needs_listener: bool) -> None:
    if not upstream.destination_name or upstream.destination_name == "*":
        raise InvalidDefinition(f"Invalid {prefix}DestinationName: must specify the destination service")
    has_both = upstream.local_bind_port and upstream.local_bind_socket_path
    if has_both or (needs_listener and not upstream.has_listener):
        raise InvalidDefinition(
            f"Invalid {prefix}LocalBindPort: set either LocalBindPort or LocalBindSocketPath"
        )
    mode = upstream.local_bind_socket_mode
    if mode and not _SOCKET_MODE.fullmatch(mode):
        raise InvalidDefinition(f"Invalid {prefix}LocalBindSocketMode: use octal digits such as 0600")
    if upstream.local_bind_address and not is_loopback_ip(upstream.local_bind_address):
        # Loopback only, because any client that reaches the listener can call with this service's identity.
        raise InvalidDefinition(f"Invalid {prefix}LocalBindAddress: use a loopback address")


def _validate_proxy(service: Service) -> None:
    if service.kind == CONNECT_PROXY:
        proxy = service.proxy
        if proxy is None or not proxy.destination_service:
            raise InvalidDefinition(
                "Validation failed: Proxy.DestinationServiceName must be non-empty for Connect proxy services"
            )
        if not service.port and not service.socket_path:
            raise InvalidDefinition("Validation failed: Port must be set for a Connect proxy")


def _opaque_fields(body: Mapping[str, object], names: tuple[str, ...]) -> bytes:
    return _canonical_json({name: value for name in names if (value := body.get(name))})


def _canonical_json(value: object) -> bytes:
    return orjson.dumps(value, option=orjson.OPT_SORT_KEYS) if value else b""
