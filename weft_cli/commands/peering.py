"""`weft peering`: joins this cluster to others."""

import sys
import time
from pathlib import Path

import click

from weft.answers.peering import Peering, PeeringToken, PeeringWarnings
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.kernel.durations import format_duration
from weft.kernel.files import read_text

from ..client.api_options import api_options
from ..client.conditional import if_unchanged
from ..client.enforcement import enforced_option
from ..client.holdings import credentials_option, ending_query
from ..client.impact import warn_before_write, yes_option
from ..client.writes import show_write, was_deleted, write
from ..options.aliases import command_alias
from ..options.changes import accept_option
from ..views.output import say, show, show_result, takes_format, warn_if_acl_filtered
from ..views.progress import working

ACTIVE_WAIT_S = 30.0  # how long `accept` waits for the first sync, which takes seconds in a large cluster
NAMES_SHOWN_MAX = 20  # the most names in one list of the text output; `--format json` shows all


@click.group()
def command() -> None:
    """Join this cluster to others.

    One cluster invites, and the other accepts. No traffic flows until an exported-services entry and an
    intention name the peer.
    """


@command.command()
@click.argument("name")
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="HOST:PORT",
    help="Where the peer reaches our servers' gRPC port, or our mesh gateways with PeerThroughMeshGateways. "
    "May be repeated.  [default: their own addresses]",
)
@click.option(
    "--ttl", default="24h", show_default=True, metavar="DURATION", help="Lifetime of the token, 1s to 720h."
)
@accept_option()
@api_options
@takes_format
def invite(
    api: ApiClient, form: str, name: str, addresses: tuple[str, ...], ttl: str, accept: tuple[str, ...]
) -> None:
    """Print a token for the cluster that we will call NAME.

    \b
      weft peering invite east > east.token

    The token is a secret, and works once. A new token voids an unused one and leaves a running peering alone.
    """
    body = {"PeerName": name, "ServerExternalAddresses": addresses, "ExpirationTTL": ttl}
    response: PeeringToken = api.call("POST", "/v1/peering/token", {"accept": accept}, body)
    _print_warnings(response)
    show_result(form, response, response["PeeringToken"])
    if form != "json":
        say(f"The token works once, within {ttl}. In {name}, run: weft peering accept FILE", err=True)


@command.command()
@click.argument("file")
@click.option("--name", default="", metavar="NAME", help="Our name for the peer.  [default: its datacenter]")
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="HOST:PORT",
    help="Dial this address instead of those in the token. May be repeated.",
)
@click.option("--yes", is_flag=True, help="On a terminal, do not ask before existing exports take effect.")
@accept_option()
@api_options
@takes_format
def accept(
    api: ApiClient,
    form: str,
    file: str,
    name: str,
    addresses: tuple[str, ...],
    yes: bool,
    accept: tuple[str, ...],
) -> None:
    """Join the cluster that made the token in FILE, and wait for the first sync.

    FILE may be `-` for standard input. Our servers dial the other cluster's servers.
    """
    from registry.peering.token import parse_token

    text = read_text(sys.stdin.buffer if file == "-" else Path(file), _file_label(file))
    body = {
        "PeerName": name or parse_token(text).remote.datacenter.lower(),
        "PeeringToken": text,
        "ServerExternalAddresses": addresses,
    }
    try:
        checked = api.call("POST", "/v1/peering/establish", {"dry-run": "", "accept": accept}, body)
    except ApiError as error:
        if not name and error.has_code(Code.INVALID_PEER_NAME):
            raise click.ClickException(f"{error.text} with --name") from None
        raise
    if _print_warnings(checked) and not yes and sys.stdin.isatty():
        click.confirm("Join anyway?", abort=True, err=True)
    api.call("POST", "/v1/peering/establish", {"accept": accept}, body)
    row = _await_active(api, str(body["PeerName"]))
    count = len(row["StreamStatus"]["ImportedServices"])
    show_result(form, row, f"Peered with {row['Name']}. Imported services: {count}.")


def _file_label(file: str) -> str:
    """Returns the name of `file` for error messages. Raises UsageError if the user passed the token instead
    of a file name. The error omits the token."""
    if file.startswith("eyJ") and len(file) > 255:
        raise click.UsageError(
            "FILE must be a path, not the token itself; use `-` to read the token from standard input"
        )
    return "standard input" if file == "-" else file


def _print_warnings(answer: PeeringWarnings) -> bool:
    for line in answer.get("Warnings", ()):
        say(f"warning: {line}", err=True)
    return "Warnings" in answer


@working("Waiting for the first sync")
def _await_active(api: ApiClient, name: str) -> Peering:
    ends = time.monotonic() + ACTIVE_WAIT_S
    pause_s = 0.05
    while (row := _fetch_peering(api, name))["State"] != "ACTIVE":
        if time.monotonic() > ends:
            why = row["Link"]["LastError"] or "the first sync is not done"
            raise click.ClickException(
                f"joined, but {name} is {row['State']} ({why}); see: weft peering status {name}"
            )
        time.sleep(pause_s := min(1.0, pause_s * 1.5))
    return row


def _fetch_peering(api: ApiClient, name: str) -> Peering:
    try:
        row: Peering = api.get(f"/v1/peering/{name}")
    except ApiError as error:
        if error.has_code(Code.NOT_FOUND):
            raise click.ClickException(f"there is no peering {name}; see: weft peering status") from None
        raise
    return row


@command_alias(command, "read")
@command.command()
@click.argument("name", default="")
@api_options
@takes_format
def status(api: ApiClient, form: str, name: str) -> None:
    """Show the state of the peering NAME, or list all peerings.

    Age is the time since the imports were last in sync. Waiting counts the changes that one side has
    made and the other has not applied.
    """
    if name:
        row = _fetch_peering(api, name)
        details = _detail_rows(row) + _problem_rows(row)
        show_result(form, row, *(f"{label + ':':<23}{text}" for label, text in details))
        warn_if_acl_filtered(is_empty=False)
        return
    rows: list[Peering] = api.get("/v1/peerings")
    columns = ("Peer", "State", "Age", "Last change", "Waiting", "Imported", "Exported")
    summaries = [_summary_row(row) for row in rows]
    show(form, rows, columns, summaries, "no peerings; see: weft peering invite --help")
    if form == "json":
        return
    for row in rows:
        for label, text in _problem_rows(row):
            if label != "Last error" or row["State"] != "ACTIVE":
                say(f"{row['Name']}: {label.lower()}: {text}")


@command.command("list")
@api_options
@takes_format
@click.pass_context
def list_all(context: click.Context, api: ApiClient, form: str) -> None:
    """List all peerings."""
    context.invoke(status, api=api, form=form)


def _summary_row(row: Peering) -> tuple[object, ...]:
    link = row["Link"]
    stream = row["StreamStatus"]
    return (
        row["Name"],
        row["State"],
        _format_age(link["AgeSeconds"]),
        _format_age(link["LastChangeAgeSeconds"], " ago"),
        (link["ChangesWaiting"] or 0) + (link["ChangesUnacknowledged"] or 0) if link["Connected"] else "-",
        *(len(stream["ImportedServices"]), len(stream["ExportedServices"])),
    )


def _detail_rows(row: Peering) -> list[tuple[str, str]]:
    link = row["Link"]
    stream = row["StreamStatus"]
    remote = row["Remote"]
    lines = [("Peer", row["Name"]), ("State", row["State"])]
    if link["TokenExpirationTime"]:
        lines.append(("Unused token expires", link["TokenExpirationTime"]))
    if not remote["TrustDomain"]:
        return lines
    lines += [("Datacenter", remote["Datacenter"]), ("Trust domain", remote["TrustDomain"])]
    if link["Connected"]:
        direction = "to" if link["Dials"] else "from"
        lines.append(("Stream", f"{direction} {link['Address']}, round trip {link['RoundTripMs']} ms"))
        lines.append(("Changes waiting", f"{link['ChangesWaiting']} in, {link['ChangesUnacknowledged']} out"))
    else:
        lines.append(("Stream", "none; we dial the peer" if link["Dials"] else "none; the peer dials us"))
    return [
        *lines,
        ("Age of imports", _format_age(link["AgeSeconds"])),
        ("Last change", _format_age(link["LastChangeAgeSeconds"], " ago")),
        ("Has our active root", "yes" if link["HasActiveRoot"] else "not yet"),
        ("Healthy mesh gateways", str(link["Gateways"])),
        ("Imported", _format_names(stream["ImportedServices"]) or "-"),
        ("Exported", _format_names(stream["ExportedServices"]) or "-"),
    ]


def _problem_rows(row: Peering) -> list[tuple[str, str]]:
    link = row["Link"]
    lines = [
        ("Last error", link["LastError"]),
        ("Exported, not allowed", _format_names(link["ExportedNotAllowed"])),
        ("Allowed, not exported", _format_names(link["AllowedNotExported"])),
        *(("Warning", line) for line in link["Warnings"]),
        *(("Shared roles", line) for line in link.get("SharedRoles", {}).get("Problems", ())),
    ]
    if row["State"] == "TERMINATED":
        lines = [
            ("Warning", "the peer has deleted the peering; delete it here too, or join with a new token")
        ]
    return [(label, text) for label, text in lines if text]


def _format_names(names: list[str]) -> str:
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


def _format_age(seconds: float | None, suffix: str = "") -> str:
    if seconds is None:
        return "-"
    return (f"{seconds:.1f}s" if seconds < 10 else format_duration(round(seconds))) + suffix


@command.command()
@click.argument("name")
@yes_option
@credentials_option
@accept_option()
@enforced_option
@api_options
@takes_format
def delete(
    api: ApiClient, form: str, name: str, yes: bool, revokes: bool | None, accept: tuple[str, ...]
) -> None:
    """Delete the peering NAME, with its imported services, roots, roles and tokens.

    Calls in both directions fail from then on. Config entries and intentions that name the peer stay.
    The command first says what it cuts off. If instances or certificates depend on the peer's tokens, it
    names those, and deletes nothing.
    """
    try:
        query = if_unchanged(_fetch_peering(api, name))
    except click.ClickException:
        if not was_deleted(api, "peering", name):
            raise
        query = {}
    if query:
        warned = warn_before_write(api, f"peering/{name}", yes=yes)
        write(api, "DELETE", f"/v1/peering/{name}", {**query, **ending_query(revokes, accept)}, warned=warned)
    show_write(form, {"Name": name}, f"Deleted: peering {name}", has_changed=bool(query))
