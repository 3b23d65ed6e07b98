"""The composition root of a proxy: one process with an instance's supervisor and its sidecar."""

import asyncio
import contextlib
import os

import structlog

from weft.api_client.client import ApiClient
from weft.kernel.event_loop import EventLoop
from weft.telemetry import logs

from . import plan
from .home import Home
from .instance import Instance, Registration
from .live_settings import Reread
from .runner_link import RunnerLink
from .supervisor import InstanceSupervisor

log = structlog.get_logger(__name__)


def run(
    api: ApiClient, instance: Instance, settings: plan.Settings, reread: Reread, obstacle: str = ""
) -> None:
    """Runs the instance until a signal, or until a hot restart has replaced it. Raises WeftError."""
    is_successor = bool(os.environ.pop(plan.SUCCESSOR_VARIABLE, ""))
    if obstacle:
        log.info("running outside the shared proxy", error=obstacle)
    registration = Registration(api, instance)
    supervisor = InstanceSupervisor(
        registration, settings, reread, is_successor=is_successor, home=Home(obstacle)
    )
    asyncio.run(supervisor.run(), loop_factory=EventLoop)


def run_under_runner(name: str) -> None:
    """Runs the instance of the runner whose channel has this name. Raises WeftError."""
    asyncio.run(_serve_runner(name), loop_factory=EventLoop)


async def _serve_runner(name: str) -> None:
    async with contextlib.aclosing(RunnerLink(name)) as runner:
        await runner.open()
        api, instance, settings = plan.decode(runner.notes["plan"])
        logs.configure(settings.sidecar.log_level, style=settings.sidecar.log_format)
        await InstanceSupervisor(Registration(api, instance), settings, runner=runner).run()
