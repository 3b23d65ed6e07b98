"""The record of plaintext callers outlasts a snapshot and its leader, for 32 days."""

from registry.catalog import snapshot
from registry.catalog.expiry import expire
from registry.catalog.tables.seen_calls import SEEN_PLAINTEXT, record_calls
from registry.config_entries.fields import DAY_MS
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from tests.support.control_plane.cluster import running_cluster
from weft.pb.catalog.v1.change_pb2 import NoteCalls

JOB = NoteCalls.Pair(source="(plaintext vm3)", destination="orders")


def callers(state):
    return [row.source for row in state[SEEN_PLAINTEXT].values()]


async def test_next_leader_knows_the_plaintext_callers():
    async with running_cluster(3) as cluster:
        first = await cluster.leader()
        await first.propose(record_calls(stamp(), [JOB]))
        await cluster.kill(first)
        second = await cluster.leader()
        await second.read_index()
        assert callers(second.view()) == [JOB.source]


def test_plaintext_caller_survives_a_snapshot_and_expires_32_days_after_its_last_call():
    world = MemoryCatalog.set_up()
    world.do(record_calls(stamp(), [JOB]))
    world.do(record_calls(stamp(10 * DAY_MS), [JOB]))
    world.state = snapshot.decode(snapshot.encode(world.state))
    for days, known in (41.9, [JOB.source]), (42.1, []):
        world.do(expire(stamp(int(days * DAY_MS))))
        assert callers(world.state) == known
