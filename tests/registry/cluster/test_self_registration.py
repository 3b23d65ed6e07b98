"""A server's own entry, and what becomes of it under another node name."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from structlog.testing import capture_logs

from registry.catalog.command import Stamp
from registry.catalog.cross_table.registrations import register
from registry.catalog.servers import SERVER_SERVICE
from registry.catalog.tables.checks import CHECKS, NODE_ALIVE_ID, CheckDefinition
from registry.catalog.tables.nodes import NODES, Node
from registry.catalog.tables.services import SERVICES, SERVICES_BY_NAME
from registry.cluster.self_registration import SelfRegistration
from registry.errors import NotReady
from registry.replica.replica import Replica
from registry.replica.writer import Writer
from tests.support.control_plane.catalog import check, node, service
from weft.kernel.clock import SystemClock
from weft.kernel.errors import ConfigError


def self_registration(replica: Replica, on: Node, server_id: str, raft=None) -> SelfRegistration:
    writer = Writer(replica, SystemClock(), lambda count: next(_ids).to_bytes(count, "big"))
    return SelfRegistration(replica, writer, on, server_id=server_id, port=8300, grpc_port=8502, raft=raft)


_ids = iter(range(1, 1000))


async def test_renamed_server_leaves_no_stale_node() -> None:
    replica = await Replica.in_memory()
    stamps = (Stamp(1, next(_ids).to_bytes(16, "big")) for _ in range(9))
    alias = CheckDefinition(alias_node="c1", alias_service="db")
    checks = [check("c", "web", on="c1"), check("own", on="c1"), check("a", on="c1", definition=alias)]
    try:
        await self_registration(replica, node("c1"), "me").register()
        await self_registration(replica, node("other"), "you").register()
        web, db = service("web", on="c1"), service("db", on="c1")
        await replica.propose(register(next(stamps), node("c1"), [web, db], checks))
        newer = service("db", on="c2", tags=("newer",))
        await replica.propose(register(next(stamps), node("c2"), [newer]))
        await self_registration(replica, node("c2"), "me").register()
        state = replica.view()
        assert {row.name for row in state[NODES].values()} == {"c2", "other"}
        assert {row.id for row in state[SERVICES].prefix(("c2",))} == {SERVER_SERVICE, "web", "db"}
        assert {row.id for row in state[CHECKS].prefix(("c2",))} == {NODE_ALIVE_ID, "c", "own", "a"}
        assert [row.tags for row in state[SERVICES_BY_NAME].prefix(("db",))] == [("newer",)]
        moved = state[CHECKS].get(("c2", "a"))
        assert moved and moved.definition.alias_node == "c2"
    finally:
        await replica.close()


async def test_registration_retry_logs_each_reason_once():
    registration = self_registration(None, node("c1"), "me")
    reasons = ["no leader", "no leader", "name taken", "name taken"]
    registration.register = AsyncMock(side_effect=[*map(NotReady, reasons), None])
    with capture_logs() as lines:
        await registration.register_with_retry()
    assert [it["error"] for it in lines] == ["no leader", "name taken"]


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (SimpleNamespace(server_id="holder"), ConfigError),
        (SimpleNamespace(server_id="another at its address"), NotReady),
        (NotReady("no route"), NotReady),
    ],
)
async def test_taken_name_is_fatal_only_if_its_holder_answers(answer, error):
    holder = SimpleNamespace(id="holder", address="192.0.2.1:8300")
    membership = SimpleNamespace(members=lambda: [holder])
    raft = SimpleNamespace(membership=membership, identify=AsyncMock(side_effect=[answer]))
    replica = await Replica.in_memory()
    try:
        await self_registration(replica, node("c1"), "holder").register()  # its check passes
        with pytest.raises(error):
            await self_registration(replica, node("c1"), "me", raft).register()
    finally:
        await replica.close()
