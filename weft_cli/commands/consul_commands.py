"""`weft consul` commands that need their own code, because flags differ or scripts parse the output."""

import base64
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from weft import __version__
from weft.answers.acl import Policy, Role
from weft.api_client.client import ApiClient, ApiError

from ..client.api_options import api_options
from ..options.basic import description_option
from ..views.output import say, show, show_json, show_text, takes_format, warn_if_acl_filtered
from . import acl, acl_logins, kv, services

if TYPE_CHECKING:
    from weft.answers.catalog import CatalogService, Node, NodeServices

_takes_node_meta = click.option("--node-meta", multiple=True, metavar="KEY=VALUE")


@click.command()
@takes_format
def _version(form: str) -> None:
    """Print the version of Consul whose API Weft serves."""
    from registry import CONSUL_VERSION

    if form == "json":
        show_json({"Version": CONSUL_VERSION, "Revision": "", "Prerelease": "", "Weft": __version__})
    else:
        say(f"Consul v{CONSUL_VERSION} (Weft {__version__})")


@click.command()
@api_options
def _reload(api: ApiClient) -> None:
    """Make the agent read its definition files again."""
    api.call("PUT", "/v1/agent/reload")
    say("Configuration reload triggered")


@click.command()
@api_options
def _ca_configuration(api: ApiClient) -> None:
    """Print the configuration of the certificate authority as JSON."""
    show_json(api.get("/v1/connect/ca/configuration"))


@click.command()
@api_options
def _datacenters(api: ApiClient) -> None:
    """List the datacenters."""
    _print_lines(api.get("/v1/catalog/datacenters"))


@click.command()
@click.option("--tags", is_flag=True, help="Also list each service's tags.")
@click.option("--node", default="", metavar="NAME", help="List only the services of this node.")
@_takes_node_meta
@api_options
def _services(api: ApiClient, tags: bool, node: str, node_meta: tuple[str, ...]) -> None:
    """List the names of services."""
    tags_of: dict[str, list[str]] = {}
    if node:
        found: NodeServices | None = api.get(f"/v1/catalog/node/{node}")
        if found:
            for row in found["Services"].values():
                tags_of.setdefault(row["Service"], []).extend(row["Tags"])
    else:
        tags_of = api.call("GET", "/v1/catalog/services", _meta_query(node_meta))
    width = max(map(len, tags_of), default=0) + 6
    listed = {name: ",".join(sorted(set(tags_of[name]))) if tags else "" for name in sorted(tags_of)}
    _print_lines([f"{name:{width}}{text}".rstrip() for name, text in listed.items()])


@click.command()
@click.option("--service", default="", metavar="NAME", help="List only the nodes of this service.")
@click.option("--filter", "expression", default="", metavar="EXPRESSION")
@_takes_node_meta
@api_options
def _nodes(api: ApiClient, service: str, expression: str, node_meta: tuple[str, ...]) -> None:
    """List nodes."""
    path = f"/v1/catalog/service/{service}" if service else "/v1/catalog/nodes"
    query = _meta_query(node_meta) | ({"filter": [expression]} if expression else {})
    response: list[Node | CatalogService] = api.call("GET", path, query)
    rows = [(node["Node"], node["ID"][:8], node["Address"], node["Datacenter"]) for node in response]
    show("text", response, ("Node", "ID", "Address", "DC"), rows, "no nodes")


def _meta_query(pairs: tuple[str, ...]) -> dict[str, list[str]]:
    return {"node-meta": [pair.replace("=", ":", 1) for pair in pairs]} if pairs else {}


@click.command()
@click.option("--kind", required=True, metavar="KIND")
@click.option("--filter", "expression", default="", metavar="EXPRESSION")
@api_options
def _entries(api: ApiClient, kind: str, expression: str) -> None:
    """List the names of the config entries of one kind."""
    response = api.call("GET", f"/v1/config/{kind}", {"filter": expression} if expression else {})
    _print_lines([entry["Name"] for entry in response])


@click.command()
@click.argument("key", default="")
@click.option("--base64", "encoded", is_flag=True, help="Show values in base64.")
@click.option("--detailed", is_flag=True, help="Show flags, session and indexes too.")
@click.option("--keys", is_flag=True, help="List the keys that begin with KEY, up to --separator.")
@click.option("--recurse", is_flag=True, help="Print KEY:VALUE for each key that begins with KEY.")
@click.option("--separator", default="/", show_default=True, metavar="TEXT")
@api_options
@click.pass_context
def _get(context: click.Context, /, api: ApiClient, key: str, separator: str, **switches: bool) -> None:
    """Print the value of KEY."""
    key = key.removeprefix("/")
    keys = switches.pop("keys")
    recurse = switches.pop("recurse")
    if keys:
        _print_lines(_list_prefix(api, key, keys="", **({"separator": separator} if separator else {})))
    elif recurse and not switches["detailed"]:
        for row in _list_prefix(api, key, recurse=""):
            value = (row["Value"] or "").encode()
            shown = value if switches["encoded"] else base64.b64decode(value)
            show_text(row["Key"].encode() + b":" + shown)
    elif not key and not recurse:
        raise click.UsageError("missing argument KEY")
    else:
        wanted_keys = _list_prefix(api, key, keys="") if recurse else [key]
        for wanted_key in wanted_keys:
            context.invoke(kv.get, api=api, key=wanted_key, **switches)


def _list_prefix(api: ApiClient, prefix: str, **query: str) -> list[Any]:
    try:
        return list(api.get(f"/v1/kv/{prefix}", **query))
    except ApiError as refusal:
        if refusal.status != 404:
            raise
        return []


@click.command()
@click.argument("files", nargs=-1, type=click.Path(path_type=Path), metavar="[FILE...]")
@click.option("--id", "service_id", default="", metavar="ID")
@api_options
@click.pass_context
def _deregister(context: click.Context, api: ApiClient, files: tuple[Path, ...], service_id: str) -> None:
    """Remove the instance ID, or those that the files define."""
    if bool(files) == bool(service_id):
        raise click.UsageError("specify either FILE or -id")
    ids = (
        [defined_id for file in files for defined_id in services.service_ids_in(file, api)]
        if files
        else [service_id]
    )
    for instance_id in ids:
        context.invoke(services.deregister, api=api, service_id=instance_id)


@click.command()
@click.option("--name", required=True, metavar="NAME")
@click.option("--rules", default="", metavar="TEXT", help="The rules, @FILE, or - for standard input.")
@description_option
@api_options
@takes_format
@click.pass_context
def _create_policy(context: click.Context, /, rules: str, **params: Any) -> None:
    """Create a policy."""
    is_file = rules == "-" or rules.startswith("@")
    source = {"rules_file": rules.removeprefix("@")} if is_file else {"rules": rules}
    context.invoke(acl.policy_create, **params, **source)


def _by_id_or_name(kind: str, target: click.Command) -> click.Command:
    """Wraps `target`, which takes a name as its argument, in a command with Consul's -id and -name."""

    @click.command(help=target.help)
    @click.option("--id", "row_id", default="", metavar="ID")
    @click.option("--name", default="", metavar="NAME")
    @api_options
    @takes_format
    @click.pass_context
    def named(context: click.Context, api: ApiClient, form: str, row_id: str, name: str) -> None:
        if not row_id and not name:
            raise click.UsageError("specify -id or -name")
        if row_id:
            row: Policy | Role = api.get(f"/v1/acl/{kind}/{row_id}")
            name = row["Name"]
        context.invoke(target, api=api, form=form, name=name)

    return named


def _print_lines(lines: list[str]) -> None:
    if lines:
        say(*lines)
    warn_if_acl_filtered(is_empty=not lines)


CUSTOM_COMMANDS = {
    "acl policy create": _create_policy,
    "acl policy delete": _by_id_or_name("policy", acl.policy_delete),
    "acl policy read": _by_id_or_name("policy", acl.policy_read),
    "acl role delete": _by_id_or_name("role", acl_logins.role_delete),
    "catalog datacenters": _datacenters,
    "catalog nodes": _nodes,
    "catalog services": _services,
    "config list": _entries,
    "connect ca get-config": _ca_configuration,
    "kv get": _get,
    "reload": _reload,
    "services deregister": _deregister,
    "version": _version,
}
