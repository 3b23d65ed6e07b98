"""Starts a shared proxy, one process with the sidecars of several instances, for the unit `weft-proxy@`."""

import os
import socket
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from weft.host import linux
from weft.kernel.errors import UsageError, WeftError, first_code

from ..options.instance import reparse_options
from ..options.sidecar_environment import restrict_own_environment, surroundings
from ..process import print_error, silence_grpc

if TYPE_CHECKING:
    from weft.api_client.client import ApiClient
    from weft_instance.supervisor.live_settings import Reread


def serve(state_dir: Path, runtime_dir: Path) -> None:
    linux.check_kernel()
    try:
        listener = socket.socket(fileno=os.dup(0))
    except OSError:
        raise UsageError("the standard input must be the listening socket, as in weft-proxy@") from None
    restrict_own_environment()
    environment, own = dict(os.environ), surroundings(os.environ)
    silence_grpc()

    from weft.telemetry import logs
    from weft_instance.shared import proxy

    logs.configure(style="json", has_tenants=True)
    units_dir = runtime_dir.parent.with_name("weft-service")
    setup = proxy.Setup(
        runtime_dir.name, state_dir, runtime_dir, units_dir, environment, own, _reread, _print
    )
    proxy.run(listener, setup)


def _reread(api: ApiClient, options: Mapping[str, Any]) -> Reread:
    params = {name: tuple(value) if isinstance(value, list) else value for name, value in options.items()}
    return partial(reparse_options, api, params)


def _print(error: WeftError) -> int:
    return print_error(str(error), error.exit_code, first_code(error))
