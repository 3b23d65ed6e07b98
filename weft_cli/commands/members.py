"""`weft members`: lists the cluster's servers and agents with their status."""

from typing import Any

import click

from weft.api_client.client import ApiClient
from weft.kernel.addresses import join_host_port

from ..client.api_options import api_options
from ..views.output import show, takes_format
from ..views.versions import warn_of_old_versions

STATUSES = {1: "alive", 2: "leaving", 3: "left", 4: "failed"}  # Serf's numbers, as Consul's API has them


@click.command()
@api_options
@takes_format
def command(api: ApiClient, form: str) -> None:
    """List the members of the cluster, and name those that run an older version."""
    members: list[dict[str, Any]] = api.get("/v1/agent/members")
    columns = ("Node", "Address", "Status", "Type", "Build", "DC")
    show(form, members, columns, [_table_row(row) for row in members], "no members")
    if form != "json":
        warn_of_old_versions([(member["Name"], member["Tags"].get("build", "")) for member in members])


def _table_row(row: dict[str, Any]) -> tuple[str, ...]:
    tags = row["Tags"]
    status = STATUSES.get(row["Status"], "unknown")
    return (
        row["Name"],
        join_host_port(row["Addr"], row["Port"]) if row["Port"] else row["Addr"] or "-",
        status,
        "server" if tags.get("role") == "consul" else "client",
        tags.get("build", ""),
        tags.get("dc", ""),
    )
