"""The registration of a gateway, from the options of `weft gateway`."""

import contextlib
import socket
from collections.abc import Mapping
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import Any

from weft.api_client.client import ApiClient
from weft.api_client.instances import default_id
from weft.kernel.errors import UsageError
from weft.protocol.supervised import GATEWAY_CHECK

from .instance import Instance, own_address

_ANY = ("0.0.0.0", "::")


@dataclass(frozen=True, slots=True)
class Gateway(Instance):
    """A gateway replica: an instance without an application. It serves its own cluster on `sidecar_port`.
    Peers dial a mesh gateway at `wan`, which is bound at `wan_bind`. An empty host in either means the same
    address as for `sidecar_port`."""

    bind: str = ""
    wan: tuple[str, int] | None = None
    wan_bind: tuple[str, int] = ("", 0)

    def definition(self) -> dict[str, Any]:
        body: dict[str, Any] = Instance.definition(self) | {"Kind": self.kind, "Port": self.sidecar_port}
        del body["Connect"]
        body["Check"]["Name"] = GATEWAY_CHECK
        host, port = self.wan_bind
        config = {"bind_address": self.bind, "wan_bind_address": host, "wan_bind_port": port}
        if any(config.values()):
            body["Proxy"] = {"Config": {key: value for key, value in config.items() if value}}
        if self.wan:
            body["TaggedAddresses"] = {"wan": {"Address": self.wan[0], "Port": self.wan[1]}}
        return body


def build_gateway(api: ApiClient, kind: str, params: Mapping[str, Any]) -> Gateway:
    """Builds a gateway's registration from the command's options. Raises WeftError."""
    if params["address"] in _ANY:
        raise UsageError(f"--address {params['address']}: must not be a wildcard; for that, use --bind")
    service = params["service"] or kind
    port = params.get("port", 0)
    address = own_address(api.registry)
    return Gateway(
        service=service,
        id=params["id"] or default_id(service, port, is_remote=bool(address)),
        address=params["address"] or address,
        sidecar_port=port,
        tags=params["tag"],
        kind=kind,
        bind=params["bind"] and _parse_ip("--bind", params["bind"]),
    )


def with_wan_listener(gateway: Gateway, wan_address: str, wan_bind: str, default_port: int) -> Gateway:
    """Returns the mesh gateway with its WAN listener, at which peered clusters call. Raises WeftError."""
    host, port = _host_port("--wan-address", wan_address) if wan_address else (gateway.address, default_port)
    if host in _ANY:
        raise UsageError(f"--wan-address {wan_address}: must not be a wildcard; for that, use --wan-bind")
    if wan_bind:
        bind_host, bind_port = _host_port("--wan-bind", wan_bind)
        bind_host = _parse_ip("--wan-bind", bind_host)
        if not wan_address:
            host, port = host if bind_host in _ANY else bind_host, bind_port
    else:
        bind_host, bind_port = local_ip(host) if wan_address else "", port
    inside = gateway.bind or gateway.address
    if bind_port == gateway.sidecar_port and (bind_host in ("", inside, *_ANY) or inside in ("", *_ANY)):
        raise UsageError(f"both listeners would have port {bind_port}; use another --port or --wan-bind")
    return replace(gateway, wan=(host, port), wan_bind=(bind_host, bind_port))


def _host_port(flag: str, text: str) -> tuple[str, int]:
    from sidecar.config.options import split_address

    host, port = split_address(flag, text)
    if not port:
        raise UsageError(f"{flag} {text}: the port must be from 1 to 65535")
    return host, port


def _parse_ip(flag: str, text: str) -> str:
    try:
        return str(ip_address(text))
    except ValueError:
        raise UsageError(f"{flag} {text[:80]!r}: must be an IP address of this machine") from None


def local_ip(host: str) -> str:
    """Resolves `host` to an address of this machine. Returns "" if there is none, as behind NAT."""
    with contextlib.suppress(OSError, UnicodeError):
        for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
                probe.bind(address)
                return str(address[0])
    return ""
