"""`weft operator`: cluster administration."""

from pathlib import Path
from typing import Any

import click

from weft.answers.operator import Autopilot, AutopilotState, JoinedAgent, RaftConfiguration
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.protocol.node_names import find_node

from ..client.api_options import api_options
from ..client.enforcement import enforced_option
from ..client.writes import show_write, was_deleted, write
from ..views.output import say, show, show_result, takes_format
from .rotate import retire_server_root, rotate_key, rotate_management_token, rotate_server_root

CONFIGURATION = "/v1/operator/raft/configuration"
AUTOPILOT = "/v1/operator/autopilot/configuration"
NO_MAJORITY = (
    "only a majority can remove a server: start the others, or if they are lost for good, see "
    "`weft operator raft recover --help`"
)


@click.group()
def command() -> None:
    """Manage the cluster: Raft peers, autopilot, agents, secrets."""


command.add_command(rotate_key)
command.add_command(rotate_management_token)
command.add_command(rotate_server_root)
command.add_command(retire_server_root)


@command.group()
def raft() -> None:
    """Manage Raft peers, the servers that vote on each write."""


@raft.command("list-peers")
@click.option("--stale", is_flag=True, help="Ask this server even when there is no leader.")
@api_options
@takes_format
def list_peers(api: ApiClient, form: str, stale: bool) -> None:
    """List the servers with their role and last log index."""
    response: RaftConfiguration = api.call("GET", CONFIGURATION, {"stale": ""} if stale else {})
    rows = [
        (
            row["Node"],
            row["ID"],
            row["Address"],
            "leader" if row["Leader"] else "follower",
            "true" if row["Voter"] else "false",
            row["LastIndex"] or "-",
        )
        for row in response["Servers"]
    ]
    show(form, response, ("Node", "ID", "Address", "State", "Voter", "Last index"), rows)


@raft.command("remove-peer")
@click.option("--id", "server_id", default="", metavar="ID", help="The server's id, from list-peers.")
@click.option("--address", default="", metavar="HOST:PORT", help="The server's address, from list-peers.")
@api_options
@takes_format
def remove_peer(api: ApiClient, form: str, server_id: str, address: str) -> None:
    """Remove a dead or live server for good, unless that would leave no live majority.

    Move its data directory aside before it joins again.
    """
    if bool(server_id) == bool(address):
        raise click.UsageError("specify exactly one of --id and --address")
    try:
        api.call("DELETE", "/v1/operator/raft/peer", {"id": server_id} if server_id else {"address": address})
    except ApiError as error:
        if not error.has_code(Code.NO_LEADER):
            raise
        raise ApiError(error.status, error.body, error.coded, hint=NO_MAJORITY) from None
    show_result(form, {"Removed": server_id or address}, f"Removed: {server_id or address}")


@raft.command("transfer-leader")
@click.option(
    "--id",
    "server_id",
    default="",
    metavar="ID",
    help="The new leader.  [default: the server with the longest log]",
)
@api_options
@takes_format
def transfer_leader(api: ApiClient, form: str, server_id: str) -> None:
    """Transfer leadership to another server. Use this before you shut down the leader's machine."""
    query = {"id": server_id} if server_id else {}
    answer = api.call("POST", "/v1/operator/raft/transfer-leader", query)
    show_result(form, answer, "Leadership is handed over; see: weft operator raft list-peers")


@raft.command("recover")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    required=True,
    metavar="DIR",
    help="This server's data directory: /var/lib/weft-server under systemd. The server must be stopped.",
)
@click.option(
    "--yes", is_flag=True, help="Perform the recovery. Without --yes, only show where the log ends."
)
def recover(data_dir: Path, yes: bool) -> None:
    """Recover from the permanent loss of a majority.

    1. Stop all remaining servers.

    2. Run this command on each of them without --yes. It shows where the log ends.

    3. Choose the server with the highest term. If several have it, choose the highest index. Run the command
    there with --yes.

    4. Start that server. It is now a cluster of one and keeps all its data.

    5. Move the data directories of the other servers aside, and let them join as new servers. Under systemd,
    move /var/lib/private/weft-server, because /var/lib/weft-server is only a link to it.

    Writes that only the lost servers had are gone. The cluster gets a new id, so it refuses a lost server
    that comes back. Root may run the command: new files belong to the directory's owner.
    """
    import os

    from registry.backup import recovery

    state = recovery.recover(data_dir, os.urandom) if yes else recovery.read_log_end(data_dir)
    members = ", ".join(f"{member.id} ({member.address})" for member in state.members)
    say(
        f"server {state.server_id}: log ends at term {state.term}, index {state.index}; "
        f"cluster {state.cluster_id} of {members or 'nobody'}"
    )
    if yes:
        say(
            "warning: revocations and rotations that only the lost servers had are undone; repeat them",
            err=True,
        )
    say("This server is now a cluster of one. Start it." if yes else "Nothing was changed; see --help")


@command.command("agents")
@api_options
@takes_format
def agents(api: ApiClient, form: str) -> None:
    """List the joined agents, with each certificate's expiry and the time when contact was lost."""
    response: list[JoinedAgent] = api.get("/v1/operator/agents")
    rows = [
        (
            row["Node"],
            row["Joined"],
            row["CertificateEnds"],
            row["SilentSince"] or "-",
            row["JoinToken"],
            _ephemeral_cell(row),
        )
        for row in response
    ]
    columns = ("Node", "Joined", "Certified until", "Silent since", "Join token", "Ephemeral")
    show(form, response, columns, rows, "no agent has joined")


def _ephemeral_cell(row: JoinedAgent) -> str:
    if row["Left"]:
        return "left"
    return "yes" if row["Ephemeral"] else "no"


@command.command("remove-agent")
@click.argument("node")
@enforced_option
@api_options
@takes_format
def remove_agent(api: ApiClient, form: str, node: str) -> None:
    """Remove the agent of NODE from the cluster.

    The servers revoke its certificates and its token, and deregister the node at once. Use this when a
    machine is compromised or permanently gone. To come back, the machine must join again.
    """
    joined: list[JoinedAgent] = api.get("/v1/operator/agents", consistent="")
    node = find_node(node, {row["Node"] for row in joined})
    write(api, "DELETE", f"/v1/operator/agent/{node}")
    was_joined = any(row["Node"] == node for row in joined)
    if not (was_joined or was_deleted(api, "agent", node)):
        raise click.ClickException(f"no agent had joined as {node}; see: weft operator agents")
    show_write(form, {"Node": node}, f"Removed: {node}", has_changed=was_joined)


@command.group()
def autopilot() -> None:
    """Manage autopilot, which removes dead servers."""


@autopilot.command("get-config")
@api_options
@takes_format
def get_config(api: ApiClient, form: str) -> None:
    """Show the autopilot settings."""
    response: Autopilot = api.get(AUTOPILOT)
    rows = [(name, value) for name, value in response.items() if not name.endswith("Index")]
    show(form, response, ("Setting", "Value"), rows)


@autopilot.command("set-config")
@click.option(
    "--cleanup-dead-servers",
    type=click.BOOL,
    metavar="true|false",
    help="Whether autopilot removes dead servers.",
)
@click.option(
    "--min-quorum",
    type=click.IntRange(0, 15),
    metavar="N",
    help="Autopilot keeps at least this many voters, counting new servers that have caught up.",
)
@click.option(
    "--last-contact-threshold",
    metavar="DURATION",
    help="A server is unhealthy after this long without contact with the leader.",
)
@click.option(
    "--max-trailing-logs",
    type=click.IntRange(1),
    metavar="N",
    help="A server is unhealthy if its log is more than N entries behind the leader's.",
)
@click.option(
    "--server-stabilization-time",
    metavar="DURATION",
    help="How long a new server must be healthy before it votes.",
)
@api_options
@takes_format
def set_config(api: ApiClient, form: str, **params: Any) -> None:
    """Change the given settings and keep the others."""
    changes = {
        "".join(part.capitalize() for part in name.split("_")): value
        for name, value in params.items()
        if value is not None
    }
    if not changes:
        raise click.UsageError("specify at least one setting; see: weft operator autopilot get-config")
    response: Autopilot = api.get(AUTOPILOT)
    query = {"cas": str(response["ModifyIndex"])}
    if not api.call("PUT", AUTOPILOT, query, {**response, **changes}):
        raise click.ClickException(
            "another client changed the settings at the same time: check them and try again"
        )
    show_result(form, {**response, **changes}, "Configuration updated")


@autopilot.command("state")
@api_options
@takes_format
def state(api: ApiClient, form: str) -> None:
    """Show each server's health and the failure tolerance."""
    response: AutopilotState = api.get("/v1/operator/autopilot/state")
    rows = [
        (
            row["Name"],
            row["Address"],
            row["Status"],
            "healthy" if row["Healthy"] else "unhealthy",
            row["LastContact"],
        )
        for row in response["Servers"].values()
    ]
    show(form, response, ("Node", "Address", "Role", "Health", "Last contact"), rows)
    if form == "text":
        say(f"The cluster survives the loss of {response['FailureTolerance']} more of its servers.")
