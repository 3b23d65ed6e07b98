"""Reads a service's definition, the body of `PUT /v1/agent/service/register`."""

import re
from dataclasses import dataclass, replace

import orjson

from weft.kernel.addresses import is_loopback_ip
from weft.protocol.transparent import TRANSPARENT

from ..acl.access import Access
from ..acl.caller import UNRESTRICTED, Caller
from ..catalog.named_ports import NamedPort
from ..catalog.tables.checks import Check
from ..catalog.tables.services import CONNECT_PROXY, GATEWAY_KINDS, Proxy, Service, TaggedAddress, Upstream
from ..catalog.tags import TAGS_MAX
from ..config_entries.peer_name import PEER_NAME, PEER_NAME_HINT
from .check_definition import CheckSpec, clamp_durations, read_check
from .errors import InvalidDefinition
from .fields import Fields, decode_object, read_strict

META_PAIRS_MAX = 64  # Consul's documented bounds of service metadata
META_KEY = re.compile(r"[A-Za-z0-9_-]{1,128}")
META_VALUE_CHARS_MAX = 512
WEIGHT_MAX = 65535
PORT_MAX = 65535
CHECKS_MAX = 64  # checks per service
_SOCKET_MODE = re.compile(r"0?[0-7]{3}")


@dataclass(frozen=True, slots=True)
class ServiceSpec:
    """A service as the client defined it. If the `sidecar` has port 0, the agent chooses a port."""

    service: Service
    checks: tuple[Check, ...]
    checks_given: bool  # True even for an empty list of checks
    sidecar: "ServiceSpec | None" = None


@dataclass(frozen=True, slots=True)
class NodeRef:
    node: str
    datacenter: str


def parse_service(body: bytes, home: NodeRef, caller: Caller = UNRESTRICTED) -> ServiceSpec:
    """Reads a registration. Raises Undecodable (not the right JSON), InvalidDefinition, PermissionDenied."""
    raw = decode_object(body)
    if not (name := _parse_name(Fields(raw))):
        raise InvalidDefinition("Missing service name")
    if caller.runs is None:  # or else the right depends on the instance's id and kind
        caller.require("service", name, Access.WRITE)  # authorise before the costly parsing
    return read_strict(raw, "", lambda fields: read_service(fields, home))


def _parse_name(fields: Fields) -> str:
    return fields.text("Name") or fields.text("Service")


def read_service(fields: Fields, home: NodeRef) -> ServiceSpec:
    """Reads a service with its checks and sidecar. Raises Undecodable, InvalidDefinition."""
    name = _parse_name(fields)
    service_id = fields.text("ID") or name
    _require_default_tenant(fields)
    fields.raw("Token")  # accept the field, but never store an ACL token with the service
    port, ports = _parse_ports(fields)
    weight_passing, weight_warning = _parse_weights(fields)
    service = Service(
        node=home.node,
        id=service_id,
        name=name,
        datacenter=home.datacenter,
        kind=_parse_kind(fields),
        tags=fields.long_texts("Tags", TAGS_MAX),
        address=_parse_address(fields),
        port=port,
        ports=ports,
        socket_path=fields.text("SocketPath"),
        tagged_addresses=_parse_tagged_addresses(fields),
        meta=_parse_meta(fields),
        enable_tag_override=fields.boolean("EnableTagOverride"),
        proxy=fields.child("Proxy", read_proxy),
        locality_json=_canonical_json(fields.raw("Locality")),
        weight_passing=weight_passing,
        weight_warning=weight_warning,
    )
    has_checks = any(fields.has(key) for key in ("Check", "Checks"))
    checks = _parse_checks(fields, service)
    native, sidecar = _parse_connect(fields, home)
    if native:
        service = replace(service, connect_native=True)
    if service.is_gateway and sidecar:
        raise InvalidDefinition("Invalid SidecarService: a gateway cannot have a sidecar; omit it")
    if service.is_gateway and service.proxy == Proxy(""):
        # Drop a gateway's empty proxy, as the catalog does. Otherwise anti-entropy would see a difference.
        service = replace(service, proxy=None)
    _validate_proxy(service)
    return ServiceSpec(service, checks, has_checks, sidecar)


def _require_default_tenant(fields: Fields) -> None:
    for name in ("Namespace", "Partition"):
        if fields.text(name) not in ("", "default"):
            raise InvalidDefinition(f'Invalid {name}: omit it or use "default"')


def _parse_kind(fields: Fields) -> str:
    kind = fields.text("Kind")
    if kind not in ("", CONNECT_PROXY, *GATEWAY_KINDS):
        gateways = ", ".join(GATEWAY_KINDS)
        raise InvalidDefinition(
            f'Invalid Kind "{kind[:50]}": use "" or "{CONNECT_PROXY}", or one of {gateways}'
        )
    return kind


def _parse_address(fields: Fields) -> str:
    address = fields.text("Address")
    if address in ("0.0.0.0", "::", "[::]"):
        raise InvalidDefinition("Invalid service address")
    return address


def _parse_port(fields: Fields, name: str) -> int:
    port = fields.integer(name)
    if not 0 <= port <= PORT_MAX:
        raise InvalidDefinition(f"Invalid {fields.path(name)}: must be between 0 and {PORT_MAX}")
    return port


def _parse_ports(fields: Fields) -> tuple[int, tuple[NamedPort, ...]]:
    """Returns a service's default port number and its named ports.

    The default is the port marked `Default`, else the field `Port`, else the first named port.
    """
    listed = fields.children(
        "Ports",
        lambda child: (NamedPort(child.text("Name"), _parse_port(child, "Port")), child.boolean("Default")),
    )
    ports = tuple(port for port, _ in listed)
    defaults = {_parse_port(fields, "Port"), *(port.port for port, is_default in listed if is_default)} - {0}
    if len(defaults) > 1:
        raise InvalidDefinition("Invalid Ports: mark only one as Default, and omit Port")
    return min(defaults, default=ports[0].port if ports else 0), ports


def _parse_tagged_addresses(fields: Fields) -> dict[str, TaggedAddress]:
    addresses: dict[str, TaggedAddress] = {}
    for tag, raw in sorted(fields.mapping("TaggedAddresses").items()):
        addresses[tag] = read_strict(
            raw,
            fields.path(f"TaggedAddresses.{tag[:50]}"),
            lambda entry: TaggedAddress(entry.text("Address"), _parse_port(entry, "Port")),
        )
    return addresses


def _parse_meta(fields: Fields) -> dict[str, str]:
    meta = fields.text_mapping("Meta")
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


def _parse_weights(fields: Fields) -> tuple[int, int]:
    weights = fields.child(
        "Weights", lambda child: (child.integer("Passing", 1), child.integer("Warning", 1))
    )
    passing, warning = weights if weights and any(weights) else (1, 1)  # Go clients send 0 for unset
    if not 1 <= passing <= WEIGHT_MAX or not 0 <= warning <= WEIGHT_MAX:
        raise InvalidDefinition(
            f"Invalid Weights: Passing must be between 1 and {WEIGHT_MAX}, Warning between 0 and {WEIGHT_MAX}"
        )
    return passing, warning


def _parse_checks(fields: Fields, service: Service) -> tuple[Check, ...]:
    single = fields.child("Check", read_check)
    specs = [single] if single else []
    specs += [spec for spec in fields.children("Checks", read_check) if spec]
    if len(specs) > CHECKS_MAX:
        raise InvalidDefinition(f"Invalid check: more than {CHECKS_MAX} checks for one service")
    return build_checks(service, specs)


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


def _parse_connect(fields: Fields, home: NodeRef) -> tuple[bool, ServiceSpec | None]:
    connect = fields.child(
        "Connect",
        lambda child: (
            child.boolean("Native"),
            child.child("SidecarService", lambda sidecar: _parse_sidecar(sidecar, home)),
        ),
    )
    native, sidecar = connect or (False, None)
    if native and sidecar:
        raise InvalidDefinition("Invalid SidecarService: a Connect native service cannot have a sidecar")
    return native, sidecar


def _parse_sidecar(fields: Fields, home: NodeRef) -> ServiceSpec:
    for name in ("ID", "Connect"):
        if fields.raw(name):
            raise InvalidDefinition(f"Invalid SidecarService: {name} cannot be set")
    return read_service(fields, home)


def read_proxy(fields: Fields) -> Proxy:
    mode = fields.text("Mode")
    if mode not in ("", "direct", TRANSPARENT):
        raise InvalidDefinition(f'Invalid Proxy.Mode "{mode[:50]}": use "", "direct" or "{TRANSPARENT}"')
    return Proxy(
        destination_service=fields.text("DestinationServiceName"),
        destination_service_id=fields.text("DestinationServiceID"),
        local_address=fields.text("LocalServiceAddress"),
        local_port=_parse_port(fields, "LocalServicePort"),
        local_socket_path=fields.text("LocalServiceSocketPath"),
        mode=mode,
        config_json=_canonical_json(fields.mapping("Config")),
        upstreams=_parse_upstreams(fields, mode),
        rest_json=_opaque_fields(
            fields,
            ("MeshGateway", "Expose", "TransparentProxy", "MutualTLSMode", "EnvoyExtensions", "AccessLogs"),
        ),
    )


def _parse_upstreams(fields: Fields, mode: str) -> tuple[Upstream, ...]:
    upstreams = fields.children("Upstreams", lambda child: _parse_upstream(child, mode))
    listens = [
        (row.local_bind_address or "127.0.0.1", row.local_bind_port, row.local_bind_socket_path)
        for row in upstreams
        if row.has_listener
    ]
    if len(set(listens)) != len(listens):
        raise InvalidDefinition("Invalid Upstreams: two upstreams listen on the same local address")
    return upstreams


def _parse_upstream(fields: Fields, mode: str) -> Upstream:
    if fields.text("DestinationType") not in ("", "service"):
        raise InvalidDefinition(f"Invalid {fields.path('DestinationType')}: only services can be upstreams")
    for name in ("DestinationNamespace", "DestinationPartition"):
        if fields.text(name) not in ("", "default"):
            raise InvalidDefinition(f"Invalid {fields.path(name)}: not supported; omit it")
    fields.raw("CentrallyConfigured")
    upstream = Upstream(
        destination_name=fields.text("DestinationName"),
        local_bind_port=_parse_port(fields, "LocalBindPort"),
        local_bind_address=fields.text("LocalBindAddress"),
        local_bind_socket_path=fields.text("LocalBindSocketPath"),
        local_bind_socket_mode=fields.text("LocalBindSocketMode"),
        datacenter=fields.text("Datacenter"),
        config_json=_canonical_json(fields.mapping("Config")),
        rest_json=_opaque_fields(fields, ("MeshGateway",)),
        destination_peer=_parse_peer(fields),
        destination_port=fields.text("DestinationPort"),
        destination_instance=fields.text("DestinationInstance"),
    )
    fields.reject_unknown()  # runs first, so that a misspelt field is reported as unknown, not as missing
    _validate_upstream(upstream, fields, needs_listener=mode != TRANSPARENT)
    return upstream


def _parse_peer(fields: Fields) -> str:
    peer = fields.text("DestinationPeer")
    if peer and not PEER_NAME.fullmatch(peer):
        raise InvalidDefinition(f"Invalid {fields.path('DestinationPeer')}: {PEER_NAME_HINT}")
    return "" if peer == "default" else peer


def _validate_upstream(upstream: Upstream, fields: Fields, *, needs_listener: bool) -> None:
    if not upstream.destination_name or upstream.destination_name == "*":
        raise InvalidDefinition(
            f"Invalid {fields.path('DestinationName')}: must specify the destination service"
        )
    has_both = upstream.local_bind_port and upstream.local_bind_socket_path
    if has_both or (needs_listener and not upstream.has_listener):
        raise InvalidDefinition(
            f"Invalid {fields.path('LocalBindPort')}: set either LocalBindPort or LocalBindSocketPath"
        )
    mode = upstream.local_bind_socket_mode
    if mode and not _SOCKET_MODE.fullmatch(mode):
        raise InvalidDefinition(
            f"Invalid {fields.path('LocalBindSocketMode')}: use octal digits such as 0600"
        )
    if upstream.local_bind_address and not is_loopback_ip(upstream.local_bind_address):
        # Loopback only, because any client that reaches the listener can call with this service's identity.
        raise InvalidDefinition(f"Invalid {fields.path('LocalBindAddress')}: use a loopback address")


def _validate_proxy(service: Service) -> None:
    if service.kind == CONNECT_PROXY:
        proxy = service.proxy
        if proxy is None or not proxy.destination_service:
            raise InvalidDefinition(
                "Validation failed: Proxy.DestinationServiceName must be non-empty for Connect proxy services"
            )
        if not service.port and not service.socket_path:
            raise InvalidDefinition("Validation failed: Port must be set for a Connect proxy")


def _opaque_fields(fields: Fields, names: tuple[str, ...]) -> bytes:
    rest = {name: value for name in names if (value := fields.raw(name))}
    return _canonical_json(rest)


def _canonical_json(value: object) -> bytes:
    return orjson.dumps(value, option=orjson.OPT_SORT_KEYS) if value else b""
