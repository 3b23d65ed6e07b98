"""Flags in Consul's style and the look-up of a proxy, for the `weft connect` commands."""

import socket
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from weft.api_client.client import ApiClient, ApiError, is_local
from weft.formats.json_fields import canonical_key
from weft.kernel import addresses
from weft.kernel.errors import ConfigError
from weft.kernel.text import trim

from .basic import GroupedCommand

if TYPE_CHECKING:
    from registry.ads.bootstrap import Address
    from weft.answers.agent import LocalService
    from weft.answers.catalog import Service

grpc_address_option = click.option(
    "--grpc-addr",
    default="",
    envvar=("WEFT_GRPC_ADDR", "CONSUL_GRPC_ADDR"),
    show_envvar=True,
    metavar="ADDRESS",
    help="The agent's xDS port, as HOST:PORT or unix://PATH.  [default: ask the agent]",
)


class GoFlagsCommand(GroupedCommand):
    """A command that also accepts Go's flag syntax: `-name` for `--name`, and `-switch=true`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = {
            name: param
            for param in self.get_params(ctx)
            if isinstance(param, click.Option)
            for name in param.opts
        }
        end = args.index("--") if "--" in args else len(args)
        words = []
        rest = iter(args[:end])
        for word in rest:
            flag = f"-{word}" if word.startswith("-") and word[1:2] != "-" and len(word) > 2 else word
            name, equals, value = flag.partition("=")
            option = options.get(name)
            if option and option.is_flag and value in ("true", "false"):
                words += [name] if value == "true" else []
            elif option and not option.is_flag and not equals:
                words += [name, *islice(rest, 1)]
            else:
                words.append(flag)
        return super().parse_args(ctx, words + args[end:])


class Sidecar(NamedTuple):
    id: str
    service: str
    config: dict[str, Any]
    node: str
    xds_port: int
    address: str  # "" means the node's address
    exposed: list[dict[str, Any]]  # Proxy.Expose.Paths, with keys in lower case


def find_sidecar(api: ApiClient, service_id: str, proxy_id: str = "") -> Sidecar:
    """Looks up a sidecar's registration, and checks that the token has the rights that xDS needs. Raises
    ConfigError, ApiError, Unavailable."""
    from registry.xds.contract import DENIAL_REMEDY

    try:
        path = f"/v1/agent/service/{proxy_id or _find_sidecar_id(api, service_id)}"
        row: LocalService = api.get(path, xds="")
    except ApiError as error:
        if error.status == 404:
            raise ConfigError(
                f"this node has no sidecar {proxy_id or 'for ' + service_id}: register the service with "
                "Connect.SidecarService, or find out why its registration was refused"
            ) from None
        if error.status == 403 and not api.local_secret:  # or else it has a remedy already
            raise ApiError(403, f"{error.text}; {DENIAL_REMEDY}") from None
        raise
    if row.get("Kind") != "connect-proxy":
        raise ConfigError(f"{row['ID']} is not a sidecar: use --sidecar-for, or `weft gateway` for a gateway")
    proxy = row["Proxy"]
    xds = row["xDS"]
    service = proxy["DestinationServiceName"]
    config = proxy.get("Config") or {}
    paths = _normalize_block(proxy.get("Expose")).get("paths") or []
    blocks = paths if isinstance(paths, list) else [paths]
    exposed = [_normalize_block(block) for block in blocks]
    return Sidecar(row["ID"], service, config, xds["Node"], xds["Port"], row["Address"], exposed)


def _normalize_block(block: object) -> dict[str, Any]:
    """Returns a block of `Proxy.Expose` as a dict with canonical keys. The agent returns keys as the user
    spelled them, and HCL wraps a block in a list."""
    pairs = block[0] if isinstance(block, list) and block else block
    return {canonical_key(key): value for key, value in pairs.items()} if isinstance(pairs, dict) else {}


def _find_sidecar_id(api: ApiClient, service: str) -> str:
    """Returns the id of the sidecar of `service`: an instance id, or a service with one instance here."""
    services: dict[str, Service] = api.get("/v1/agent/services")
    rows = [row for row in services.values() if row.get("Kind") == "connect-proxy"]
    # Match the service name too, because another service's proxy may name the same instance id.
    if service in services:
        rows = [
            row for row in rows if row["Proxy"].get("DestinationServiceName") == services[service]["Service"]
        ]
    for key in ("DestinationServiceID", "DestinationServiceName"):
        ids = sorted(row["ID"] for row in rows if row["Proxy"].get(key) == service)
        if len(ids) > 1:
            raise ConfigError(f"{service} has several sidecars ({', '.join(ids[:10])}): pass --proxy-id")
        if ids:
            return ids[0]
    # Fall back to the default id. The caller's look-up then tells a missing proxy (404) from a denial (403).
    return f"{service}-sidecar-proxy"


def xds_address(api: ApiClient, sidecar: Sidecar, address: str) -> Address:
    """Returns the agent's xDS address: `address` if given, else its loopback port. Raises ConfigError."""
    if address:
        return parse_address(address, "--grpc-addr")
    if not is_local(api.registry):
        raise ConfigError(
            f"{api.registry} serves xDS only on its own loopback: run `weft agent` on this machine, and name "
            "it with --http-addr"
        )
    if sidecar.xds_port < 0:
        raise ConfigError(f"{api.registry} has no xDS listener: start it without --xds-port -1")
    return "127.0.0.1", sidecar.xds_port


def parse_address(text: str, label: str) -> Address:
    """Parses HOST:PORT or unix://PATH. Raises ConfigError. Resolves a host name, preferring IPv4, because
    Envoy takes only IP addresses."""
    text = trim(text)
    if text.startswith("unix://"):
        return text.removeprefix("unix://")
    with suppress(ValueError, OSError):
        host, port = addresses.parse_address(text.rpartition("://")[2].rstrip("/"), lowest_port=0)
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        return str(min(found, key=lambda address_info: address_info[0])[4][0]), port
    raise ConfigError(f"{label} {text[:80]!r}: must be HOST:PORT with a resolvable host, or unix://PATH")
