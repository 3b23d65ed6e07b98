"""Whoever meets both a restored cluster and the old one notices, and keeps to the restored one."""

import asyncio

import pytest
from structlog.testing import capture_logs

from ca import operator_key
from registry.agent.join.errors import OldServer
from registry.agent.join.known_lineage import FILE, KnownLineage
from registry.catalog.tables.last_restore import with_recovery
from registry.cluster.rivals import REMEMBER_S, Rivals
from tests.support.control_plane.catalog import MemoryCatalog
from tests.support.control_plane.mesh_streams import proxy_hello
from tests.support.control_plane.registry import running_registry, service
from tests.support.waiting import until
from weft.mesh_client.errors import RegistryUnreachable
from weft.mesh_client.session import Session, build_ack
from weft.protocol.lineage import Lineage

OLD, NEW = Lineage("a.consul"), Lineage("a.consul", "branch", 5000)


def test_servers_of_both_sides_report_each_other_once_and_forget_a_stopped_one():
    state, now = MemoryCatalog.set_up().state, [0.0]
    recovered = with_recovery(state, "s2", "branch", 5000)
    old = Rivals(lambda: state, lambda: "old:8502", lambda: now[0])
    new = Rivals(lambda: recovered, lambda: "new:8502", lambda: now[0])
    with capture_logs() as logs:
        for _ in range(2):
            old.on_meeting(new.describe_self())
            new.on_meeting(old.describe_self())
            new.on_meeting(new.describe_self())
    assert [(it["this_side"], it["other"]) for it in logs] == [("old", "new:8502"), ("new", "old:8502")]
    assert (old.running(), new.running()) == ([new.describe_self()], [old.describe_self()])
    now[0] += REMEMBER_S
    assert not new.running()


async def test_agent_never_returns_to_older_branch_even_after_restart(tmp_path):
    switches = []
    known = KnownLineage(tmp_path, lambda: switches.append(1))
    task = asyncio.create_task(known.run())
    known.admit("old", OLD)
    known.admit("new", NEW)
    await until((tmp_path / FILE).exists)
    task.cancel()
    assert switches == [1]
    for it in (known, KnownLineage(tmp_path)):
        with pytest.raises(OldServer, match="old is an old server"):
            it.admit("old", OLD)
        it.admit("lagging follower", NEW._replace(restored_ms=4000))
        it.admit("old", OLD._replace(restored_ms=6000))  # the operator has chosen the old servers after all
        with pytest.raises(OldServer):
            it.admit("new", NEW)
        it.admit("another cluster", Lineage("b.consul"))


@pytest.mark.parametrize("text", ["", "a/b", "a/b/c", "a/b/1/2"])
def test_damaged_lineage_supersedes_nothing(text):
    assert not Lineage.parse(text).supersedes(Lineage("a"))


async def test_old_server_sends_sidecar_away_instead_of_rejecting_its_credential(tmp_path, monkeypatch):
    operator_key.generate_file(tmp_path / "ca.key")
    monkeypatch.setenv(operator_key.FILE_VARIABLE, str(tmp_path / "ca.key"))

    async def subscribe(session):
        async def take(delta):
            await session.close()
            return build_ack(delta, ())

        await session.subscribe(proxy_hello().hello, take)

    async with running_registry() as old, running_registry() as new:
        _, _, archive = await old.call("GET", "/v1/snapshot")
        await new.put("/v1/snapshot?replace-cluster", archive)
        credential = await new.credential(service("web"))
        session = Session(credential, [new.registry.grpc, old.registry.grpc])
        with pytest.raises(RegistryUnreachable):
            await subscribe(session)
        await session.next_address()
        session.roots.pem = old.registry.registry_ca_pem
        with pytest.raises(RegistryUnreachable, match="this is an old server"):
            await subscribe(session)
        await session.close()
