"""Nobody takes a node's name in DNS by spelling it in another case."""

from pathlib import Path

import pytest

from registry.agent.join.errors import JoinRefused, NameRefused
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.enrolment import join_text, joined

REGISTER = "/v1/catalog/register"


async def test_join_cannot_take_a_name_in_another_case(tmp_path: Path) -> None:
    async with guarded_registry() as api:
        await api.told("PUT", REGISTER, {"Node": "DB-1", "Address": "127.0.0.2"})
        shared = await join_text(api.client, {"Reusable": True}, X_Consul_Token=MANAGEMENT)
        with pytest.raises(NameRefused, match="for the node DB-1"):
            await joined(api.client, tmp_path, "db-1", shared)
        named = await join_text(api.client, {"Node": "N1"}, X_Consul_Token=MANAGEMENT)
        with pytest.raises(JoinRefused, match="n1 is the node of a registry server"):
            await joined(api.client, tmp_path, "N1", named)
        named = await join_text(api.client, {"Node": "db-1"}, X_Consul_Token=MANAGEMENT)
        await joined(api.client, tmp_path, "db-1", named)


@pytest.mark.parametrize("path", [REGISTER, "/v1/txn"])
async def test_new_node_needs_the_right_to_the_node_that_it_hides(path: str) -> None:
    async with guarded_registry() as api:

        async def is_taken(name: str, secret: str) -> bool:
            node = {"Node": name, "Address": "127.0.0.3"}
            body = node if path == REGISTER else [{"Node": {"Verb": "set", "Node": node}}]
            return (await api.call("PUT", path, body, secret))[0] == 200

        narrow = await api.secret('node_prefix "db-" { policy = "write" }')
        assert await is_taken("DB-1", MANAGEMENT)
        assert [await is_taken(name, narrow) for name in ("db-1", "db-2")] == [False, True]
        assert not await is_taken("N1", MANAGEMENT)
        assert await is_taken("db-1", MANAGEMENT)
        assert await is_taken("db-1", narrow), "a node that exists keeps its owner"
