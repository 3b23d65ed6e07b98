"""`weft join-token`: manages the tokens that let agents and servers join a cluster."""

from contextlib import suppress

import click

from weft.answers.operator import JoinToken, Machine
from weft.api_client.client import ApiClient, TooOld
from weft.kernel.errors import WeftError

from ..client.api_options import api_options
from ..client.writes import show_write, was_deleted
from ..options.basic import description_option
from ..options.machine_list import gateway_option, parse_entries
from ..views.output import say, show, show_result, takes_format


@click.group()
def command() -> None:
    """Manage the tokens that let agents and servers join.

    A token admits one node, once. A reusable token admits many nodes. Every token expires.
    """


@command.command()
@click.option(
    "--node", default="", metavar="NAME", help="Admit the machine with this host name or node name."
)
@click.option(
    "--node-prefix", default="", metavar="PREFIX", help="Admit one new node whose name begins with PREFIX."
)
@click.option(
    "--reusable", is_flag=True, help="Admit any number of new nodes. --node-prefix restricts their names."
)
@click.option(
    "--service",
    "services",
    multiple=True,
    metavar="NAME",
    help="Let root on the machine run this service without a token. May be repeated, like --gateway.",
)
@gateway_option
@click.option("--server", is_flag=True, help="Admit one new server, which gets all keys of the cluster.")
@click.option(
    "--ttl",
    default="1h",
    show_default=True,
    metavar="DURATION",
    help="Lifetime of the token, 1s to 720h. With --reusable, up to 87840h. With --server, up to 24h.",
)
@description_option
@api_options
@takes_format
def create(
    api: ApiClient,
    form: str,
    node: str,
    node_prefix: str,
    reusable: bool,
    services: tuple[str, ...],
    gateways: tuple[str, ...],
    server: bool,
    ttl: str,
    description: str,
) -> None:
    """Create a join token and print it. The token cannot be shown again.

    \b
      weft join-token create --node vm-1 --service orders > vm-1.join; chmod 600 vm-1.join
      weft join-token create --server > server.token; chmod 600 server.token

    Copy the file to the new machine. The token contains a fingerprint of the servers' root certificate. The
    machine sends the secret only to a server with that root.
    """
    if server and (node or node_prefix or reusable):
        raise click.UsageError("--server admits one server: omit --node, --node-prefix and --reusable")
    if not server and bool(node) == bool(node_prefix) and not (reusable and not node):
        raise click.UsageError("specify one of --node and --node-prefix, or --reusable, or --server")
    entries = parse_entries(services, gateways, "--service")
    if server and entries:
        raise click.UsageError("--server takes no services; once it has joined, use `weft machine add`")
    body = {
        "Node": node,
        "NodePrefix": node_prefix,
        "Reusable": reusable,
        "Server": server,
        "Services": entries,
        "ExpirationTTL": ttl,
        "Description": description,
    }
    token: JoinToken = api.call(
        "PUT", "/v1/join-token", None, {key: value for key, value in body.items() if value}
    )
    if entries and not token.get("Services"):
        api.call("DELETE", f"/v1/join-token/{token['ID']}")
        raise TooOld("--service and --gateway")
    node = token["Node"]
    if node and entries and _has_joined(api, node):
        command = f"weft machine add {node} {' '.join(entries)}"
        say(f"{node} has joined already. To add to its list without a new join, run: {command}", err=True)
    if form == "json":
        show_result(form, token, "")
        return
    say(token["Token"])
    often = "any number of times" if reusable else "once"
    scope = _describe_scope(token)
    runs = f" It may run: {', '.join(entries)}." if entries else ""
    say(f"Join token {token['ID']} admits {scope} {often}, until {token['ExpirationTime']}.{runs}", err=True)


@command.command("list")
@api_options
@takes_format
def list_(api: ApiClient, form: str) -> None:
    """List the join tokens that have not expired, including used ones."""
    rows: list[JoinToken] = api.get("/v1/join-tokens")
    shown = [
        (
            row["ID"],
            _describe_scope(row),
            ", ".join(row.get("Services", ())) or "-",
            row["ExpirationTime"],
            row["RedeemedBy"] or "-",
            row["Description"] or "-",
        )
        for row in rows
    ]
    show(form, rows, ("ID", "For", "May run", "Ends", "Used by", "Description"), shown, "no join tokens")


@command.command()
@click.argument("token_id", metavar="ID")
@api_options
@takes_format
def delete(api: ApiClient, form: str, token_id: str) -> None:
    """Delete the join token ID.

    Agents that joined with it stay members. To remove one, use: weft operator remove-agent
    """
    rows: list[JoinToken] = api.get("/v1/join-tokens", consistent="")
    api.call("DELETE", f"/v1/join-token/{token_id}")
    was_stored = any(row["ID"] == token_id for row in rows)
    if not (was_stored or was_deleted(api, "join-token", token_id)):
        raise click.ClickException(f"there was no join token {token_id}; see: weft join-token list")
    show_write(form, {"ID": token_id}, f"Deleted: join token {token_id}", has_changed=was_stored)


def _has_joined(api: ApiClient, node: str) -> bool:
    with suppress(WeftError):  # the token may lack operator:read
        machines: list[Machine] = api.get("/v1/operator/machines")
        return any(row["Node"].lower() == node.lower() for row in machines)
    return False


def _describe_scope(row: JoinToken) -> str:
    if row["Server"]:
        return "a server"
    if row["Node"]:
        return f"node {row['Node']}"
    return f"{'new nodes' if row['Reusable'] else 'a node'} {row['NodePrefix']}*"
