"""Starts the programs, and plays the scenes on all sides at once."""

import asyncio
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from tests.support.processes import Processes
from tests.support.real_processes.dev import running_dev

from .features import Feature
from .neighbour import Neighbour
from .programs import Client, running_client
from .scenes import SCENES, Stage
from .sides import Side, direct_side, mesh_side
from .table import Cell, Table

SCENE_S = 120  # only a scene that hangs takes so long


async def compare(
    clients: Sequence[str], servers: Sequence[str], scenes: Mapping[str, float], logs: Path
) -> Table:
    """`scenes` gives the least seconds that each scene's fault lasts."""
    table = Table()
    async with AsyncExitStack() as stack:
        dev = stack.enter_context(running_dev("--dns-port=0"))
        processes = stack.enter_context(Processes(logs))
        sides = [mesh_side(it, processes, dev) for it in servers]
        sides += [direct_side(it, processes) for it in servers]
        for side in sides:
            for instance in side.instances:
                stack.callback(instance.signal, signal.SIGKILL)  # saves the drain
        running = [await stack.enter_async_context(running_client(it, logs)) for it in clients]
        go = await stack.enter_async_context(running_client("grpc-go", logs))  # the second caller's
        await asyncio.gather(*(it.ensure_running() for it in sides))  # before calls compete for the CPU
        async with asyncio.TaskGroup() as tasks:
            for side in sides:
                tasks.create_task(_play(scenes, side, running, go, table))
    return table


async def _play(
    scenes: Mapping[str, float], side: Side, clients: list[Client], go: Client, table: Table
) -> None:
    for scene, least_s in scenes.items():
        where = f"{side.library}, {scene}, {side.name}"
        began = time.monotonic()
        await side.ensure_running()
        features = _switch_on(scene, side, clients, table)
        neighbour = Neighbour(side, go, table.neighbour_saw[where])
        try:
            async with asyncio.timeout(SCENE_S + least_s):
                await asyncio.gather(*(it.begin() for it in features))
                await SCENES[scene].play(Stage(side, features, neighbour, least_s))
        except (AssertionError, TimeoutError) as error:
            table.broken_scenes.append(f"BROKEN: {where}: {str(error).strip() or 'it did not end'}")
        print(f"{where}: {time.monotonic() - began:.1f} s", file=sys.stderr)
        for feature in features:
            feature.channel.close()


def _switch_on(scene: str, side: Side, clients: list[Client], table: Table) -> list[Feature]:
    features = []
    for client in clients:
        for kind in SCENES[scene].features:
            cell = Cell(side.library, client.library, kind.name, scene)
            if client.library in kind.lacking:
                table.cells[cell] = None
            else:
                features.append(kind(client, side, table.tally(cell, side.name)))
    return features
