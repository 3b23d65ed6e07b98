"""Brings a canary to its first step, and reads its row from the log."""

from registry.catalog.tables.config_entries import read_config_entry
from registry.config_entries.canary import ServiceCanary
from tests.support.control_plane.canaries import CANARY, prepared, write
from tests.support.control_plane.registry import Client


def canary(client: Client) -> ServiceCanary:
    row = read_config_entry(client.registry.log.view(), ServiceCanary.KIND, "orders").rows
    assert row is not None and isinstance(row.entry, ServiceCanary)
    return row.entry


async def step_of(client: Client) -> ServiceCanary:
    """The canary once its first step has begun, and is measured."""
    await prepared(client)
    await write(client, CANARY, Interval="1h")
    while canary(client).state.step == 0:
        await client.registry.canaries.tick()
    await client.registry.canaries.tick()
    return canary(client)
