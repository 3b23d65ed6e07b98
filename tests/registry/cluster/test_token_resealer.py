"""ACL tokens outlive the operator key that they were made under."""

import base64
import json
from dataclasses import replace

import pytest

from ca.sealing import OperatorKey
from registry.catalog.cross_table.acl import delete_acl
from registry.catalog.tables.acl_tokens import TOKENS, TOKENS_BY_CODE, get_token, reseal_tokens
from registry.catalog.tables.authority import read_authority
from registry.errors import InvalidCommand
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from tests.support.control_plane.registry import running_registry
from tests.support.control_plane.token_rows import accessor, put, token
from tests.support.waiting import until

OLD, NEW = b"o" * 32, b"n" * 32


async def test_acl_tokens_work_after_old_operator_key_is_removed(tmp_path, monkeypatch):
    monkeypatch.setattr("registry.processes.leader_loop.POLL_INTERVAL_S", 0.05)
    monkeypatch.setattr("registry.cluster.token_resealer.BATCH_TOKENS_MAX", 1)

    def server(*keys):
        monkeypatch.setenv("WEFT_CA_KEY", b"\n".join(map(base64.b64encode, keys)).decode())
        return running_registry(data_dir=tmp_path / "data", acl=AclSettings())

    def sealers():
        state = client.registry.log.view()
        return {
            read_authority(state).rows.key.sealed_by,
            *(it.secret.sealed_by for it in state[TOKENS].values()),
        }

    async with server(OLD) as client:
        root = await bootstrap(client)
        body = {"ServiceIdentities": [{"ServiceName": "web"}], "ExpirationTTL": "1h"}
        made = [await make(client, root, "/v1/acl/token", body) for _ in range(12)]
    async with server(NEW, OLD) as client:
        await until(lambda: sealers() == {OperatorKey(NEW).fingerprint}, "all is sealed anew")
    async with server(NEW) as client:
        for before in made:
            status, _, body = await client.call(
                "GET", "/v1/acl/token/self", X_Consul_Token=before["SecretID"]
            )
            assert status == 200
            assert json.loads(body) | {"ModifyIndex": 0} == before | {"ModifyIndex": 0}
        await make(client, root, f"/v1/acl/token/{made[0]['AccessorID']}", {"Description": "still editable"})


def test_reseal_skips_concurrently_changed_or_deleted_tokens():
    world = MemoryCatalog.set_up()
    put(world, *map(token, (1, 2, 3, 4)))
    seals = {1: 11, 2: 12, 3: 13, 4: 11}  # the last one would take the code of the first
    rows = [replace(get_token(world.state, accessor(n)), secret=token(to).secret) for n, to in seals.items()]
    put(world, token(2, description="changed"))
    world.do(delete_acl(stamp(), token=accessor(3)))
    world.do(reseal_tokens(stamp(), rows))
    found = {code[0]: row.accessor_id for (code,), row in world.state[TOKENS_BY_CODE].items()}
    assert found == {11: accessor(1), 2: accessor(2), 4: accessor(4)}
    with pytest.raises(InvalidCommand):
        world.do(reseal_tokens(stamp(), [replace(rows[3], secret=replace(rows[3].secret, code=b""))]))
