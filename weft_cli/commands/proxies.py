"""`weft proxies`: lists sidecars and the state of their configuration."""

import click

from weft.answers.traffic import Proxies, ProxyStatus
from weft.api_client.client import ApiClient
from weft.protocol.data_planes import REFUSAL_REMEDY
from weft.protocol.releases import is_too_old

from ..client import name_completion
from ..client.api_options import api_options
from ..views.output import say, show, takes_format
from ..views.versions import warn_of_old_versions


@click.command()
@click.argument("service", default="", shell_complete=name_completion.complete_services)
@click.option(
    "--state",
    type=click.Choice(["synced", "waiting", "stale", "refused", "absent"]),
    help="List only sidecars in this state.",
)
@api_options
@takes_format
def command(api: ApiClient, form: str, service: str, state: str | None) -> None:
    """List sidecars and their connection to a server. With SERVICE, list only its sidecars.

    The state "refused" means that the sidecar cannot use a part of its configuration, which Reason names.
    That part keeps its last good version, and all else applies. A sidecar that is too old for the servers is
    "refused" too, and gets no changes at all. The state "absent" means that the sidecar is registered but
    connected to no server; a gateway is listed so while its checks pass. The state "stale" means that the
    sidecar may lack changes, because its server lags or because it has stopped answering; `weft doctor` says
    which. Index is the catalog index of the newest configuration that the sidecar accepted. A last line names
    the sidecars that run an older version.

    For Envoy and proxyless gRPC, the command also lists the settings that the data plane does not support.

    \b
    weft proxies
    weft proxies --state refused
    """
    query = {name: value for name, value in (("service", service), ("state", state)) if value}
    response: Proxies = api.call("GET", "/v1/mesh/proxies", query)
    rows = [
        (
            row["Instance"],
            row["Service"],
            row["Server"],
            _version(row),
            row["State"],
            row["Index"],
            row["Refused"],
        )
        for row in response["Proxies"]
    ]
    columns = ("Instance", "Service", "Server", "Version", "State", "Index", "Reason")
    show(form, response, columns, rows, "no such sidecars" if query else "no sidecars")
    if form != "json":
        for row in response["Proxies"]:
            _show_problems(row)
        sidecars = [proxy for proxy in response["Proxies"] if proxy["Version"] and not _is_xds(proxy)]
        warn_of_old_versions([(sidecar["Instance"], sidecar["Version"]) for sidecar in sidecars])
    for server in response["Silent"]:
        say(f"server {server} does not answer: its sidecars are not shown", err=True)


def _is_xds(row: ProxyStatus) -> bool:
    return row["DataPlane"] not in ("", "weft")


def _version(row: ProxyStatus) -> str:
    return f"{row['DataPlane']}/{row['DataPlaneVersion']}".rstrip("/") if _is_xds(row) else row["Version"]


def _show_problems(row: ProxyStatus) -> None:
    if _is_xds(row) and row["Refused"] and not is_too_old(row["Version"]):
        say(f"{row['Instance']} has refused a resource: {REFUSAL_REMEDY}")
    for gap in row["Gaps"]:
        say(f"{row['Instance']}: {gap}")
