"""The options `--mesh-discovery` and `--discovery-addr`, for `weft run`, `weft sidecar` and `weft enable`.

They give the application a Consul HTTP API whose service lookups lead into the mesh.
"""

from collections.abc import Mapping
from typing import Any

import click
from click.decorators import FC

from .basic import HostPort


def discovery_options(function: FC, *, starts_application: bool = False) -> FC:
    where = "CONSUL_HTTP_ADDR" if starts_application else "--discovery-addr"
    function = click.option(
        "--discovery-addr",
        default="",
        type=HostPort(
            "ADDRESS:PORT on loopback, such as 127.0.0.1:8510", default_host="127.0.0.1", is_local=True
        ),
        metavar="ADDRESS",
        help="The loopback address of --mesh-discovery, such as 127.0.0.1:8510."
        + "  [default: a free port]" * starts_application,
    )(function)
    return click.option(
        "--mesh-discovery",
        is_flag=True,
        help=f"Give the application its own view of Consul's API, at {where}. Its catalog leads to the "
        "services in the mesh through the sidecar.",
    )(function)


def discovery_address(params: Mapping[str, Any], registry: str) -> str:
    """Returns the address of the view, or "" without mesh discovery. Raises UsageError."""
    address: str = params.get("discovery_addr") or ""
    if address and not params["mesh_discovery"]:
        raise click.UsageError("--discovery-addr requires --mesh-discovery")
    if params.get("mesh_discovery") and not address:
        raise click.UsageError("--mesh-discovery requires --discovery-addr, which the application then asks")
    if address == registry.partition("://")[2].replace("localhost:", "127.0.0.1:"):
        raise click.UsageError(f"--discovery-addr {address} is the registry's address; give another")
    return address
