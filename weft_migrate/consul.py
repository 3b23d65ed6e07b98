"""Connects to Consul, and reads its data for `weft migrate consul`."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.api_client.client import ApiClient
from weft.kernel.clock import utc_now
from weft.kernel.errors import ConfigError, UsageError
from weft.kernel.files import read_text, read_token
from weft_cli.views.output import say

from .registries import Registry

if TYPE_CHECKING:
    from weft.answers import Json

    from .translators.consul.definitions import Agent
    from .translators.consul.translate import Dump

PARTS = ("acl", "config", "kv", "queries", "services")


def consul_options(function: FC) -> FC:
    """Adds the --consul-* options. They ignore CONSUL_* variables, which configure the Weft client."""
    options = (
        click.option(
            "--consul-addr",
            required=True,
            metavar="HOST:PORT",
            help="Consul's HTTP API, or https://HOST:PORT.",
        ),
        click.option(
            "--consul-token-file", type=Path, metavar="FILE", help="A file with a management token of Consul."
        ),
        click.option(
            "--consul-ca-file",
            default="",
            metavar="FILE",
            help="Root certificate that verifies Consul's HTTPS.",
        ),
    )
    for option in reversed(options):
        function = option(function)
    return function


def connect(params: Mapping[str, Any], weft: Registry | None, address: str = "") -> Registry:
    """Returns a client for the Consul at `address`, or else at --consul-addr. Raises WeftError."""
    token = read_token(params["consul_token_file"]) if params["consul_token_file"] else ""
    address = address or params["consul_addr"]
    try:
        consul = Registry(ApiClient(address, token, params["consul_ca_file"]), "Consul")
    except ConfigError:
        raise ConfigError(f"Consul's address {address!r}: must be host:port or https://host:port") from None
    if weft and consul.agent["Config"] == weft.agent["Config"]:
        raise UsageError("--consul-addr and --http-addr are the same registry; point --http-addr at Weft")
    return consul


def read_dump(
    consul: Registry, parts: Collection[str], agents: Sequence[Registry], files: Sequence[Path]
) -> Dump:
    """Reads the chosen `parts` of Consul's state, with agents' and files' services. Raises WeftError."""
    from registry.acl.templates import GLOBAL_MANAGEMENT_ID
    from registry.config_entries.kinds import KINDS, NOT_YET

    from .translators.consul.bridge import bridge_fingerprint
    from .translators.consul.rows import ACL_KINDS
    from .translators.consul.translate import Dump

    of_part = {"acl": ACL_KINDS, "config": (*KINDS, *NOT_YET), "kv": ("key",), "queries": ("query",)}
    kinds = {kind for part in parts for kind in of_part.get(part, ())}
    has_services = "services" in parts
    settings = consul.settings
    policies = (consul.token or {}).get("Policies") or ()
    parts_of_files = [_read_definitions(file) for file in files if has_services]
    instances = consul.instances() if has_services else []
    nodes = consul.get("/v1/catalog/nodes") if {"config", "queries", "services"} & set(parts) else []
    bridged = {instance["Node"]["Node"] for instance in instances if bridge_fingerprint(instance["Service"])}
    occupied = {
        instance["Node"]["Node"] for instance in instances if not bridge_fingerprint(instance["Service"])
    }
    return Dump(
        settings=settings,
        now=utc_now(),
        kinds=kinds,
        # Always read the defaults, because service definitions inherit the Mode from them.
        rows=consul.read_rows(kinds | {"service-defaults", "proxy-defaults"}),
        is_whole=not settings.has_acls or any(policy["ID"] == GLOBAL_MANAGEMENT_ID for policy in policies),
        needs_list_right=bool(consul.agent.get("DebugConfig", {}).get("ACLEnableKeyListPolicy")),
        others=list(_other_scopes(consul)),
        instances=[instance for instance in instances if not bridge_fingerprint(instance["Service"])],
        nodes=[node for node in nodes if node["Node"] in occupied or node["Node"] not in bridged],
        empty_nodes={node["Node"] for node in nodes if has_services} - occupied,
        agents=[_read_agent(agent) for agent in (consul, *agents) if has_services],
        files=[service for services, _ in parts_of_files for service in services],
        file_checks=[check for _, checks in parts_of_files for check in checks],
    )


def _other_scopes(consul: Registry) -> Iterator[str]:
    here = consul.settings.datacenter
    yield from (f"datacenter/{name}" for name in consul.get("/v1/catalog/datacenters") if name != here)
    for kind in ("peering", "namespace", "partition"):  # some versions and editions lack these
        rows = consul.get_or_none(f"/v1/{kind}s", 400, 404, 500, 501) or ()
        yield from (f"{kind}/{row['Name']}" for row in rows if row["Name"] != "default")


def _read_agent(agent: Registry) -> Agent:
    from .translators.consul.definitions import Agent

    services, checks = (
        list(agent.get(f"/v1/agent/{listing}").values()) for listing in ("services", "checks")
    )
    return Agent(agent.agent["Config"]["NodeName"], services, checks)


def _read_definitions(path: Path) -> list[list[tuple[str, Json]]]:
    from registry.local_services.definition_shapes import FILE_BYTES_MAX, split_definitions, to_api_bodies
    from weft.formats.hcl import loads

    file = str(path)
    document = loads(read_text(path, file, FILE_BYTES_MAX), file, bytes_max=FILE_BYTES_MAX)
    ours, others = split_definitions(document)
    if others:
        say(f"{file}: ignored keys that define no service: {', '.join(others)}", err=True)
    return [[(file, body) for body in to_api_bodies(ours, kind, file)] for kind in ("service", "check")]
