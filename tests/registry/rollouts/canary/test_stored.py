"""A canary stores its findings as data, and those of every release still read."""

import orjson

from registry.catalog.cross_table.canaries import update_canary
from registry.config_entries.canary import CanaryFinding
from registry.config_entries.kinds import decode_entry, encode_entry
from tests.samples.logs import SAMPLES
from tests.support.control_plane.canaries import V2, V2_ITSELF, bad, canary, prepared, write
from tests.support.control_plane.canary_steps import step_of
from tests.support.control_plane.mixed_versions import beside_previous_release
from tests.support.control_plane.registry import running_registry
from tests.support.real_processes.released import RELEASES
from weft.protocol.findings import COUNT_MAX, Kind, RolloutFinding

RELEASED = [orjson.loads(line) for line in (SAMPLES / "canaries.jsonl").read_bytes().splitlines()]
"""What each release's server answered for a canary that runs, one that failed, and one that was promoted."""


async def fail_until_rolled_back(client):
    """Returns the last event."""
    await client.registry.canaries.tick()
    client.registry.aggregator.add_calls(iter([(V2, bad()), (V2_ITSELF, bad())] * 20))
    await client.registry.canaries.tick()
    event = (await canary(client))["Status"]["History"][-1]
    assert event["Event"] == "rolled-back"
    return event


def test_canaries_of_every_release_keep_their_stored_form():
    assert {row["Release"] for row in RELEASED} >= {commit[:8] for commit in RELEASES}
    for row in RELEASED:
        stored = encode_entry(decode_entry(orjson.dumps(row["Entry"])))
        assert orjson.loads(stored) == row["Entry"]


async def test_rollback_stores_its_findings():
    async with running_registry() as client:
        await step_of(client)
        finding, *_ = (await fail_until_rolled_back(client))["Findings"]
        assert (finding["Kind"], finding["Bad"], finding["Calls"]) == ("failed", 60, 60)


async def test_canary_that_previous_release_started_is_rolled_back_beside_it(monkeypatch):
    beside_previous_release(monkeypatch)
    released = RELEASED[-1]["Entry"] | {"Name": "orders"}
    before = released["Status"]["Before"] | {"Name": "orders"}
    released["Status"] = released["Status"] | {"Before": before}
    async with running_registry() as client:
        await prepared(client)
        await write(client, released)
        await client.registry.canaries.tick()
        body = encode_entry(decode_entry(orjson.dumps(released)))
        index = (await canary(client))["ModifyIndex"]
        await client.registry._writer.propose(lambda stamp: update_canary(stamp, body, index))
        assert "Findings" in await fail_until_rolled_back(client)
        assert (await client.get("/v1/config/service-splitter/orders"))["Splits"] == before["Splits"]


def test_forged_counts_still_give_a_valid_finding():
    stored = CanaryFinding.of(RolloutFinding(Kind.FAILED, -1, 2**70, operation="x" * 9999))
    assert (stored.bad, stored.calls, len(stored.operation)) == (0, COUNT_MAX, 512)
