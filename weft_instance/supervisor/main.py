"""The composition root of a proxy: one process with an instance's supervisor and its sidecar."""

import asyncio
import contextlib
import os

from weft.api_client.client import ApiClient
from weft.kernel.event_loop import EventLoop
from weft.telemetry import logs

from . import plan
from .hot_restart import SUCCESSOR_VARIABLE
from .instance import Instance, Registration
from .live_settings import Reread
from .runner_link import RunnerLink
from .supervisor import InstanceSupervisor


def run(api: ApiClient, instance: Instance, settings: plan.Settings, reread: Reread) -> None:
    """Runs the instance until a signal, or until a hot restart has replaced it. Raises WeftError."""
    is_successor = bool(os.environ.pop(SUCCESSOR_VARIABLE, ""))
    supervisor = InstanceSupervisor(Registration(api, instance), settings, reread, is_successor=is_successor)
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
