"""`weft migrate bridge`: joins Consul and Weft while services move."""

import shlex
import shutil
from typing import Any

import click

from weft.api_client.client import ApiClient
from weft.kernel.errors import UsageError
from weft_cli.client.api_options import api_options
from weft_cli.options.basic import seconds_between
from weft_cli.views.output import say

from ..consul import connect, consul_options
from ..registries import Registry

CONSUL_PROXY = "consul connect envoy -proxy-id {id} -admin-bind 127.0.0.1:{port}"
WIDER = (
    "The bridge may call every service that has a lane, and so may each process on this machine.",
    "A call over the bridge obeys the intentions of the caller's mesh, not those of the service's mesh.",
)


@click.command()
@consul_options
@click.option("--apply", is_flag=True, help="Run the bridge until SIGTERM or Ctrl-C, or carry out --remove.")
@click.option("--remove", is_flag=True, help="Take a stopped bridge out of both registries.")
@click.option("--accept", type=click.Choice(["bridge"]), help="Accept the wider access that a bridge gives.")
@click.option(
    "--consul-proxy",
    default=CONSUL_PROXY,
    show_default=True,
    metavar="COMMAND",
    help="The command that starts a Consul proxy. {id} is its service id, and {port} is a free port.",
)
@click.option(
    "--first-port",
    type=click.IntRange(1024, 60000),
    default=23000,
    show_default=True,
    metavar="PORT",
    help="The bridge takes free ports from here up.",
)
@click.option(
    "--interval",
    default="5s",
    show_default=True,
    callback=seconds_between(0.1, 3600),
    metavar="DURATION",
    help="The pause between two comparisons of the registries.",
)
@api_options
def bridge(api: ApiClient, apply: bool, remove: bool, **params: Any) -> int:
    """Let services of Consul and Weft find and call each other.

    Run it on a machine of its own, with a Consul agent and a Weft agent. The bridge copies each registry's
    service names to the other. A lane carries the calls to one service from one mesh into the other. The
    bridge opens and closes lanes as instances move.
    """
    import asyncio

    from ..bridge_process import BridgeProcess, Reconciler

    weft = Registry(api, "Weft")
    reconciler = Reconciler(connect(params, weft), weft, params["first_port"])
    if remove:
        return reconciler.remove(apply=apply)
    plan = reconciler.plan()
    for mesh, lanes in (("Consul", plan.to_consul), ("Weft", plan.to_weft)):
        say(f"Lanes to {mesh}: {len(lanes)}", *(f"  {lane.service} {lane.subset}".rstrip() for lane in lanes))
    say(
        "Wider access than before:",
        *(f"  {difference}" for difference in (*WIDER, *reconciler.access_differences())),
    )
    if not apply:
        say("Run the bridge with --apply --accept bridge.")
        return 0
    if not params["accept"]:
        raise UsageError("nothing was written: the bridge widens access, which needs --accept bridge")
    proxy_command = _parse_proxy_command(params["consul_proxy"])
    process = BridgeProcess(reconciler, proxy_command, params["consul_ca_file"])
    asyncio.run(process.run(params["interval"]))
    return 0


def _parse_proxy_command(command: str) -> list[str]:
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise UsageError(f"--consul-proxy: {error}") from None
    if "{id}" not in command:
        raise UsageError("--consul-proxy: must contain {id}, the placeholder for the proxy's id")
    if not shutil.which(words[0]):
        raise UsageError(f"--consul-proxy: {words[0]} is not installed; pass its path")
    return words
