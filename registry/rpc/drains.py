"""Writes the number of a draining instance's open requests into the output of its maintenance check.

Every server can read that output, whichever server holds the sidecar's stream.
"""

import asyncio

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.check_outputs import drain_progress
from weft.kernel.errors import WeftError
from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..catalog.state import State
from ..catalog.tables.checks import CHECKS, SERVICE_MAINTENANCE, Check, update_check
from ..catalog.tables.services import get_instance, sidecars_of
from ..replica.writer import Writer

log = structlog.get_logger(__name__)

PAUSE_S = 0.5
"""The pause between two writes for one instance. Sidecars report once a second."""


class Drains:
    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._tasks = Tasks()
        self._busy: set[str] = set()

    async def close(self) -> None:
        await self._tasks.close()

    def report(self, instance_key: str, open_: pb.Open) -> None:
        """Stores a drain's progress. Skips it if unchanged or if a write is pending; more reports follow."""
        check = draining_check(self._writer.view(), instance_key)
        output = format_progress(open_)
        if check is None or check.output == output or instance_key in self._busy:
            return
        self._busy.add(instance_key)
        self._tasks.spawn(self._write(instance_key, check, output), f"drain of {instance_key}")

    async def _write(self, instance_key: str, check: Check, output: str) -> None:
        try:
            await self._writer.propose(
                lambda stamp: update_check(stamp, check.node, check.id, check.status, output)
            )
            await asyncio.sleep(PAUSE_S)
        except WeftError as error:
            log.warning("failed to record drain progress", instance=instance_key, error=str(error))
        finally:
            self._busy.discard(instance_key)


def format_progress(open_: pb.Open) -> str:
    return drain_progress(open_.requests, open_.begun, open_.connections)


def draining_check(state: State, instance_key: str) -> Check | None:
    """Returns the maintenance check of the instance's sidecar, if any."""
    row = get_instance(state, instance_key)
    if row is None:
        return None
    proxies = (row,) if row.proxy is not None else sidecars_of(state, row)
    checks = (state[CHECKS].get((proxy.node, SERVICE_MAINTENANCE + proxy.id)) for proxy in proxies)
    return next(filter(None, checks), None)
