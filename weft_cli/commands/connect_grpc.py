"""`weft connect grpc`: gives a gRPC application what it needs to join the mesh without a proxy."""

import asyncio
import os
import re
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from weft.api_client import local_secret
from weft.api_client.client import TOKEN_VARIABLES, ApiClient
from weft.kernel.addresses import join_host_port

from ..client.api_options import api_options
from ..options.connect import GoFlagsCommand, Sidecar, find_sidecar, grpc_address_option, xds_address
from ..views.output import say

if TYPE_CHECKING:
    from registry.ads.grpc_directory import GrpcDirectory

EPILOG = """
\b
For a registered instance `web` whose SidecarService has the upstream `orders`:
  weft connect grpc --service web -- python web.py

The application then calls xds:///orders with xDS credentials.
"""


@click.command(cls=GoFlagsCommand, epilog=EPILOG)
@click.option(
    "--service", default="", metavar="ID", help="The instance, or a service with one instance here."
)
@click.option("--proxy-id", default="", metavar="ID", help="The id of its sidecar's registration instead.")
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Directory for the bootstrap, the certificates and the socket, mode 0700.  "
    "[default: weft/PROXY_ID in $XDG_RUNTIME_DIR, else in ~/.local/state]",
)
@grpc_address_option
@api_options
@click.argument("program", nargs=-1, metavar="[-- COMMAND]")
def grpc(
    api: ApiClient, service: str, proxy_id: str, folder: Path | None, grpc_addr: str, program: tuple[str, ...]
) -> None:
    """Connect a gRPC application to the mesh without a proxy.

    The command writes gRPC's xDS bootstrap, renews the certificate files, and serves xDS on a Unix socket. It
    must keep running, as the application's user. The token needs service:write on the service.

    With COMMAND, it runs the application and exits with its status. Without, it prints the application's
    environment variables once the files are ready.
    """
    from weft.telemetry import logs

    if not service and not proxy_id:
        raise click.UsageError("specify --service or --proxy-id")
    if grpc_addr.startswith("https://"):
        raise click.UsageError("--grpc-addr: the agent's xDS port is plaintext; omit https://")
    api = local_secret.for_instance(api, proxy_id or service, or_service=service)
    sidecar = find_sidecar(api, service, proxy_id)
    address = xds_address(api, sidecar, grpc_addr)
    target = f"unix:{address}" if isinstance(address, str) else join_host_port(*address)
    folder = (folder or _default_folder(sidecar)).absolute()
    logs.configure()
    asyncio.run(_serve(target, api.token, sidecar, folder, program))


def _default_folder(sidecar: Sidecar) -> Path:
    base = Path(os.environ.get("XDG_RUNTIME_DIR") or Path.home() / ".local" / "state")
    return base / "weft" / re.sub(r"[^A-Za-z0-9_-]", "_", sidecar.id)


async def _serve(target: str, token: str, sidecar: Sidecar, folder: Path, program: Sequence[str]) -> None:
    from registry.ads.agent_client import AgentClient
    from registry.ads.grpc_directory import GrpcDirectory
    from weft.kernel.aio import run_until_first

    agent = AgentClient(target, sidecar.id, token)
    try:
        directory = GrpcDirectory(folder, agent, sidecar.id, sidecar.service)
        await run_until_first(directory.run(), _run_application(directory, program))
    finally:
        await agent.close()


async def _run_application(directory: GrpcDirectory, program: Sequence[str]) -> None:
    from registry.ads.bootstrap import grpc_environment
    from weft.host import systemd

    await directory.ready.wait()
    variables = grpc_environment(directory.bootstrap, os.environ)
    systemd.notify("READY=1")
    loop = asyncio.get_running_loop()
    if not program:
        stop = asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, stop.set)
        say(*(f"{name}={value}" for name, value in variables.items()))
        await stop.wait()
        return
    inherited = {name: value for name, value in os.environ.items() if name not in TOKEN_VARIABLES}
    raise click.exceptions.Exit(await _run_program(program, inherited | variables))


async def _run_program(command: Sequence[str], environment: dict[str, str]) -> int:
    import structlog

    from weft_instance.runner import process_tree
    from weft_instance.runner.application import FORWARDED, Application, Program

    loop = asyncio.get_running_loop()
    process_tree.adopt_orphans()
    application = Application(Program(command, environment), structlog.get_logger(__name__))
    for forwarded in (signal.SIGINT, signal.SIGTERM, *FORWARDED):
        loop.add_signal_handler(forwarded, application.forward_signal, forwarded)
    application.start(is_job=True)
    for number, handler in application.handlers.items():
        loop.add_signal_handler(number, handler)
    loop.add_signal_handler(signal.SIGCHLD, (has_news := asyncio.Event()).set)
    try:
        while True:
            application.reap()
            if application.exit_code is not None:
                return application.exit_code
            await has_news.wait()
            has_news.clear()
    finally:
        for pause_s in application.stop():
            await asyncio.sleep(pause_s)
