"""`weft acl peer`: roles that are shared with peered clusters."""

from collections.abc import Iterable

import click

from weft.answers.acl import Role, RoleSharing
from weft.api_client.client import ApiClient

from ..client.api_options import api_options
from ..client.enforcement import enforced_option
from ..client.holdings import credentials_option, ending_query
from ..client.shared_roles import await_peers, peer_statuses, unconfirmed_peers
from ..client.writes import write
from ..options.changes import accept_option
from ..views.output import say, show, show_result, takes_format
from .acl_update import fetch_by_name


@click.group()
def peer() -> None:
    """Share roles with peers, so that one token works in several clusters.

    The home cluster must export a role, and the peer must accept it with a policy that caps its permissions.
    """


@peer.command()
@click.argument("name", metavar="PEER")
@click.argument("roles", nargs=-1, required=True, metavar="ROLE...")
@api_options
@takes_format
def export(api: ApiClient, form: str, name: str, roles: tuple[str, ...]) -> None:
    """Export roles to PEER, together with their non-local tokens."""
    for role in _fetch_roles(api, roles):
        api.write("PUT", f"/v1/acl/export/{name}", {"role": role["Name"]})
    unconfirmed_peers(api, [name])
    _show_status(api, form, name, f"Exported to {name}: {', '.join(roles)}")


@peer.command()
@click.argument("name", metavar="PEER")
@click.argument("roles", nargs=-1, required=True, metavar="ROLE...")
@enforced_option
@api_options
@takes_format
def unexport(api: ApiClient, form: str, name: str, roles: tuple[str, ...]) -> None:
    """Stop exporting roles to PEER, and wait until it confirms that."""
    for role in _fetch_roles(api, roles):
        write(api, "DELETE", f"/v1/acl/export/{name}", {"role": role["Name"]})
    _show_status(api, form, name, f"No longer exported to {name}: {', '.join(roles)}")


@peer.command()
@click.argument("name", metavar="PEER")
@click.option("--ceiling", required=True, metavar="POLICY", help="Maximum permissions of PEER's tokens.")
@click.option(
    "--max-stale",
    default="",
    metavar="DURATION",
    help="How long its tokens keep working while PEER is cut off, 1m to 720h.  [default: as before, or 1h]",
)
@enforced_option
@api_options
@takes_format
def accept(api: ApiClient, form: str, name: str, ceiling: str, max_stale: str) -> None:
    """Accept the roles that PEER exports to this cluster, now and later."""
    body = {"Ceiling": {"Name": ceiling}, **({"MaxStale": max_stale} if max_stale else {})}
    write(api, "PUT", f"/v1/acl/import/{name}", None, body)
    await_peers(api, [name], lambda _, now: now["Import"] and now["Import"]["Synced"])
    _show_status(api, form, name, f"Accepted: the roles of {name}, within {ceiling}")


@peer.command()
@click.argument("name", metavar="PEER")
@credentials_option
@accept_option()
@enforced_option
@api_options
@takes_format
def reject(api: ApiClient, form: str, name: str, revokes: bool | None, accept: tuple[str, ...]) -> None:
    """Stop accepting the roles of PEER. Its tokens stop working here at once.

    If instances or certificates depend on them, the command names those, and changes nothing.
    """
    write(api, "DELETE", f"/v1/acl/import/{name}", ending_query(revokes, accept))
    show_result(form, {"Peer": name}, f"No token of {name} works here any more.")


@peer.command("list")
@api_options
@takes_format
def list_all(api: ApiClient, form: str) -> None:
    """List what is shared with each peer. Lag is the time since the imports were last in sync."""
    rows = list(peer_statuses(api).values())
    columns = ("Peer", "Exported", "Imported", "Tokens", "Ceiling", "Lag", "Max stale")
    show(
        form, rows, columns, [_summary_row(row) for row in rows], "no peers; see: weft peering invite --help"
    )
    _warn_of_problems(rows)


def _fetch_roles(api: ApiClient, names: Iterable[str]) -> list[Role]:
    return [fetch_by_name(api, "role", name) for name in names]


def _summary_row(row: RoleSharing) -> tuple[object, ...]:
    head = row["Peer"], ", ".join(row["Export"]["Roles"]) or "-"
    if not (imported := row["Import"]):
        return *head, *"-----"
    lag = "-" if imported["LagSeconds"] is None else f"{imported['LagSeconds']:.1f}s"
    ceiling = imported["Ceiling"]["Name"] if imported["Ceiling"] else "missing"
    return *head, ", ".join(imported["Roles"]) or "-", imported["Tokens"], ceiling, lag, imported["MaxStale"]


def _show_status(api: ApiClient, form: str, name: str, text: str) -> None:
    row = peer_statuses(api).get(name)
    show_result(form, row or {"Peer": name, "Problems": []}, text)
    _warn_of_problems([row] if row else [])


def _warn_of_problems(rows: Iterable[RoleSharing]) -> None:
    for row in rows:
        for problem in row["Problems"]:
            say(f"warning: {row['Peer']}: {problem}", err=True)
