"""`weft maint`: maintenance mode for this node or one service, like `consul maint`."""

from typing import TYPE_CHECKING

import click

from weft.api_client import local_secret
from weft.api_client.client import ApiClient
from weft.kernel.errors import EnvironmentProblem

from ..client import name_completion
from ..client.api_options import api_options
from ..client.maintenance import set_maintenance
from ..client.rows import instance_and_sidecar_ids
from ..views.output import show, show_result, takes_format

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck

NODE = "_node_maintenance"
SERVICE = "_service_maintenance:"


@click.command()
@click.option("--enable/--disable", default=None, help="Start or end maintenance.")
@click.option(
    "--service",
    default="",
    metavar="ID",
    shell_complete=name_completion.complete_instances,
    help="Apply to this instance instead of the whole node.",
)
@click.option("--reason", default="", help="A note that tells other operators why.")
@api_options
@takes_format
def command(api: ApiClient, enable: bool | None, service: str, reason: str, form: str) -> None:
    """Put this node, or one service on it, into maintenance. Without options, list current maintenance.

    An instance in maintenance counts as critical. DNS and `?passing` omit it. Callers' sidecars send it no
    new requests and let open ones finish. `weft drain` also waits for those requests and then deregisters the
    instance.

    Maintenance lasts through restarts and reboots, until you end it with --disable. The command exits 1
    unless the agent has saved the change and the servers have it.
    """
    if enable is None:
        if service or reason:
            raise click.UsageError("specify --enable or --disable")
        return _list(api, form)
    if service:
        api = local_secret.for_instance(api, service)
    # Include the sidecars, because a sidecar in maintenance reports its open requests.
    ids = instance_and_sidecar_ids(api, service) if service else [""]
    if doubt := set_maintenance(api, ids, enable=enable, reason=reason):
        raise EnvironmentProblem(f"{doubt}; repeat the command until it succeeds")
    what = service or "this node"
    done = "in maintenance" if enable else "in use again"
    return show_result(form, {"Service": service, "Maintenance": enable}, f"{what} is {done}")


def _list(api: ApiClient, form: str) -> None:
    checks: dict[str, HealthCheck] = api.get("/v1/agent/checks")
    active = [row for key, row in checks.items() if key == NODE or key.startswith(SERVICE)]
    rows = [(row["Node"], row["ServiceID"] or "(the node)", row["Notes"], row["Output"]) for row in active]
    show(form, active, ("Node", "Service", "Reason", "Open"), rows, "nothing is in maintenance")
