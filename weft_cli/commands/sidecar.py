"""`weft sidecar`: the data path of one service instance."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from weft.api_client import local_secret
from weft.host import linux

from ..client.api_options import lazy_api_options
from ..options.basic import GroupedCommand
from ..options.instance import INSTANCE_OPTIONS, instance_options, run_instance
from ..options.metrics import metrics_options
from ..options.sidecar import linger_option, sidecar_config, sidecar_options
from ..options.sidecar_environment import restrict_own_environment, warn_of_ignored
from ..process import silence_grpc

if TYPE_CHECKING:
    from sidecar.config.options import SidecarConfig
    from weft.api_client.client import ApiClient


EPILOG = """
\b
A first sidecar, next to a service `web` on port 8080 that calls `orders`:
  weft dev &
  echo '{"Name": "web", "Port": 8080, "Connect": {"SidecarService": {"Proxy": {
    "Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9191}]}}}}' > web.json
  weft services register --credential web.credential web.json
  weft sidecar --credential web.credential

\b
The same in one command, for as long as it runs:
  weft sidecar --service web --port 8080 --upstream orders=9191

`web` now calls orders at 127.0.0.1:9191, and others call it through the sidecar's public port. Each
option is also read from the environment: WEFT_CREDENTIAL, WEFT_REGISTRY, and so on.
"""


@click.command(
    cls=GroupedCommand,
    usual=("--service", "--port", "--upstream"),
    epilog=EPILOG,
    context_settings={"auto_envvar_prefix": "WEFT"},
)
@click.option(
    "--credential",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="The credential from the instance's registration (mode 0600). It identifies the instance. Give "
    "either this or --service.",
)
@instance_options
@metrics_options
@sidecar_options
@linger_option
@click.option(
    "--takeover",
    is_flag=True,
    help="Replace the running sidecar that has the same --state-dir, if there is one. The new sidecar "
    "takes over the listening sockets. The old one drains once the new one serves. On SIGUSR2, a "
    "sidecar starts its own successor this way.",
)
@click.option(
    "--reload",
    is_flag=True,
    allow_from_autoenv=False,
    help="Do not serve, but ask the running sidecar with the same --state-dir to replace itself. The new "
    "process gets this command's environment. The command waits until the new process serves. If "
    "that process fails, the command fails and the old sidecar keeps serving.",
)
@click.option(
    "--proxy-socket",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Hand the instance of --service to the shared proxy at this socket. `weft enable` sets it.",
)
@lazy_api_options
def command(
    credential: Path | None,
    takeover: bool,
    reload: bool,
    service: str | None,
    connect: Callable[[], ApiClient],
    **params: Any,
) -> int:
    """Run the sidecar of one service instance.

    The sidecar authenticates with the instance's credential. It gets its certificate and configuration from
    the registry. It proxies the instance's calls over mTLS, and applies intentions, load balancing, ejection
    and retries. If the registry is down, the sidecar keeps serving with its last configuration. On SIGTERM,
    it finishes open streams and exits 0.

    With --service, the command registers the instance at each start and deregisters it on exit.
    """
    if (credential is None) == (service is None):
        raise click.UsageError("specify either --credential or --service")
    if service is not None:
        if takeover or reload:
            raise click.UsageError("--takeover and --reload require --credential, not --service")
        service = service.removesuffix(f"@{params['id']}")  # weft-service@ passes a record's key
        return run_instance(local_secret.for_entry(connect(), service), service, params)
    if of_service := [name.replace("_", "-") for name in INSTANCE_OPTIONS if params[name]]:
        raise click.UsageError(
            f"--{of_service[0]} requires --service; with --credential, the registration sets it"
        )
    assert credential is not None
    config = sidecar_config(params, credential, takeover=takeover)
    silence_grpc()
    if reload:
        _reload(config.state_dir)
    else:
        _run(config)
    return 0


def _run(config: SidecarConfig) -> None:
    linux.check_kernel()  # first, because the imports need Linux
    inherited = dict(os.environ)
    restrict_own_environment()  # also here, because a unit passes every variable

    from sidecar import app
    from weft.telemetry import logs

    logs.configure(config.log_level, style=config.log_format)
    warn_of_ignored(inherited)
    app.run(config)


def _reload(state_dir: Path | None) -> None:
    from sidecar.lifecycle.reload import reload
    from weft.kernel.errors import UsageError

    if state_dir is None:
        raise UsageError("--reload needs --state-dir to find the running sidecar")
    reload(state_dir, os.environ)
