"""The start of `weft run`: claims the instance's id and ports, and writes down what to run.

The process then becomes the runner, the small parent of the application and its proxy.
"""

import asyncio
import contextlib
import os
import pwd
import re
import signal
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import structlog

from weft.api_client.client import TOKEN_FILE_VARIABLES, TOKEN_VARIABLES, ApiClient
from weft.api_client.local_secret import await_secret
from weft.host import linux
from weft.host.import_path import without_working_directory
from weft.host.programs import own_command
from weft.host.systemd import child_environment
from weft.kernel.errors import PortTaken, Unavailable
from weft.telemetry import logs, output
from weft_instance.runner import main, process_tree
from weft_instance.runner.application import Program, User
from weft_instance.runner.children import exit_with_signal
from weft_instance.runner.log import write_line
from weft_instance.runner.runner import NOT_JOINED, Launch, Runner
from weft_instance.supervisor import local_lock, plan
from weft_instance.supervisor.claim import Claim
from weft_instance.supervisor.instance import Registration

from ..options.instance import build_instance, build_settings
from ..options.redirect import build_redirect
from ..options.sidecar_environment import OWN_PREFIX, sidecar_environment, warn_of_ignored
from ..process import PROXY_WORDS

if TYPE_CHECKING:
    from weft_instance.redirect.controller import RedirectController

# Matches the environment variables of Weft and of Consul's tools that hold a secret or name its file.
_SECRET = re.compile(r"(WEFT|CONSUL)_.*(TOKEN|KEY|CREDENTIAL|AUTH|LOGIN|JOIN_FILE).*|CREDENTIALS_DIRECTORY")
_SOME_PORT = 1  # stands for the redirect's until that is loaded

log = structlog.get_logger(__name__)


def launch(
    api: ApiClient,
    service: str,
    command: Sequence[str],
    params: Mapping[str, Any],
    user: pwd.struct_passwd | None,
) -> int:
    """Returns only with --redirect, whose rules need more than a runner loads. Raises WeftError."""
    linux.check_kernel()
    if os.getpid() != 1:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    join_by = time.monotonic() + params["registry_timeout"]
    redirect_port = params["redirect_port"] or _SOME_PORT * params["redirect"]
    registration = Registration(api, build_instance(api, service, {**params, "redirect_port": redirect_port}))
    variables = params["variables"]
    settings = replace(
        build_settings(api, params),
        port_spellings={int(text): f"env:{name}" for name, text in variables.items() if text.isdecimal()},
        user_id=user.pw_uid if user else None,
        passed_sockets=_passed_sockets(),
    )
    logs.configure(params["log_level"], style=params["log_format"])
    if not params["is_quiet"]:  # they are the application's, so all is well
        warn_of_ignored(os.environ)
    with contextlib.ExitStack() as stack:
        claim = stack.enter_context(contextlib.closing(Claim(registration)))
        with _exiting_at(join_by):
            program = _build_program(api, command, params, user)
            if not asyncio.run(claim.acquire()):
                settings = replace(settings, sidecar=replace(settings.sidecar, state_dir=None))
        if settings.sidecar.state_dir:
            claim.lock_directory(settings.sidecar.state_dir)
        instance = registration.instance
        controller = None
        if params["redirect"]:
            controller, redirect_port = _load_redirect(service, params)
            stack.callback(controller.remove)
            instance = replace(instance, redirect_port=redirect_port)
        process_tree.adopt_orphans()
        launch = Launch(
            program,
            not instance.port,
            (*own_command(), *PROXY_WORDS),
            sidecar_environment(without_working_directory(child_environment(os.environ))),
            plan.encode(api, instance, settings),
            claim.for_application,
            join_by,
        )
        if controller is None:
            output.drain()
            locks = [*claim.descriptors, *local_lock.KEPT.values()]
            main.become_runner(launch, locks, params["log_level"], params["log_format"])
        from weft_instance.redirect.under_runner import RunnerRedirect

        code = Runner(launch, log, RunnerRedirect(controller)).run()
    output.drain()
    return code if code >= 0 else exit_with_signal(-code)


@contextlib.contextmanager
def _exiting_at(deadline: float) -> Iterator[None]:
    """Ends the process if the block lasts until `deadline`. A call to a hung registry cannot be cancelled."""

    def give_up() -> None:
        output.drain()
        write_line(f"weft: {NOT_JOINED}", "error")
        os._exit(Unavailable.exit_code)

    timer = threading.Timer(left_s := deadline - time.monotonic(), give_up)
    if left_s < threading.TIMEOUT_MAX:
        timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _build_program(
    api: ApiClient, command: Sequence[str], params: Mapping[str, Any], user: pwd.struct_passwd | None
) -> Program:
    inherited = child_environment(os.environ)
    environment = {name: value for name, value in inherited.items() if not name.startswith(OWN_PREFIX)}
    if user:
        environment = _without_secrets(environment, params["pass_token"])
    if params["pass_token"] and (secret := await_secret(api)):
        environment |= dict.fromkeys(TOKEN_VARIABLES, secret)
    if variables := params["variables"]:
        log.info("ports assigned", variables=variables)
        environment |= variables
    other = None
    if user and user.pw_uid != os.geteuid():
        environment |= {"HOME": user.pw_dir, "USER": user.pw_name, "LOGNAME": user.pw_name}
        other = User(user.pw_uid, user.pw_gid, os.getgrouplist(user.pw_name, user.pw_gid))
    return Program(tuple(command), environment, other, params["stop_signal"], params["stop_timeout"])


def _without_secrets(environment: Mapping[str, str], passes_token: bool) -> dict[str, str]:
    passed = (*TOKEN_VARIABLES, *TOKEN_FILE_VARIABLES) if passes_token else ()
    return {
        name: value for name, value in environment.items() if name in passed or not _SECRET.fullmatch(name)
    }


def _passed_sockets() -> frozenset[int]:
    """The inodes of our sockets, which the application may inherit."""
    inodes = set()
    for path in Path("/proc/self/fd").glob("*"):
        with contextlib.suppress(OSError):
            if path.is_socket():
                inodes.add(path.stat().st_ino)
    return frozenset(inodes)


def _load_redirect(service: str, params: Mapping[str, Any]) -> tuple[RedirectController, int]:
    from weft_instance.redirect import machine, nft
    from weft_instance.redirect.controller import RedirectController

    while True:
        port = params["redirect_port"] or machine.free_port(
            {rules.port for rules in nft.list_loaded() if rules.is_held}
        )
        try:
            return RedirectController(build_redirect(service, port, params), os.geteuid), port
        except PortTaken:  # another redirect took the port at the same time
            if params["redirect_port"]:
                raise
