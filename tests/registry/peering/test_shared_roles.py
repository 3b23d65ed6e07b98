"""Roles that east, their home, shares with west."""

from datetime import datetime, timedelta, timezone
from functools import partial

import pytest

from registry.catalog import snapshot
from registry.catalog.tables.credentials import CREDENTIALS
from registry.catalog.tables.imported_acl import IMPORTED_ACL
from registry.catalog.tables.peer_health import health_of
from registry.identity.imported_tokens import shared_digest
from tests.registry.peering.shared_roles import (
    ACCEPT,
    CEILING,
    WRITES_KEYS,
    acl,
    login_at,
    refusal,
    role,
    save,
    state,
    writes,
)
from tests.support.control_plane.acl import acl_id
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.oidc_registry import OidcRegistry, running_provider
from tests.support.control_plane.peering import accept, ends, hand_driven, invite, refusals
from tests.support.waiting import until
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.pb.peering.v1.roles_pb2 import SharedRole, SharedToken
from weft_cli.client import enforcement, shared_roles


async def test_imported_token_gets_only_exported_roles_capped_by_ceiling_policy(pair):
    await role(pair.home, "private", 'service_prefix "" { policy = "write" }')
    ada = await pair.token("ops", "private", Policies=[{"Name": "global-management"}])
    assert ada["SharedWith"] == ["west"]
    assert await writes(pair.peer, ada)
    assert not await writes(pair.peer, ada, "above")
    for path, body in ("agent/service/register", {"Name": "web"}), ("acl/token", {}):
        status, text = await pair.peer.call("PUT", f"/v1/{path}", body, ada["SecretID"])
        assert (status, f"{ada['AccessorID']}@east" in text) == (403, True)
    for row in await pair.token("private"), await pair.token("ops", Local=True):
        assert await refusal(pair.peer, row) == "ACL not found"
    stored = b"".join(snapshot.encode(state(pair.peer)))
    assert ada["SecretID"].encode() not in stored
    assert b"private" not in stored


@pytest.mark.parametrize(
    ("side", "path"),
    [
        ("home", "acl/export/west?role=ops"),
        ("peer", "acl/import/east"),
        ("home", "peering/west"),
        ("peer", "peering/east"),
    ],
)
async def test_either_cluster_can_end_role_sharing(pair, side, path):
    ada = await pair.token("ops")
    assert await writes(pair.peer, ada)
    await getattr(pair, side).told("DELETE", f"/v1/{path}")
    await until(lambda: not state(pair.peer)[IMPORTED_ACL])
    assert not await writes(pair.peer, ada)


async def test_imported_token_permissions_follow_role_policy_and_ceiling_policy_updates(pair):
    ada = await pair.token("ops")
    for api, name in (pair.home, "ops"), (pair.peer, "ceiling"):
        policy = await acl(api, f"policy/name/{name}", method="GET")
        assert await writes(pair.peer, ada, f"shop/{name}")
        await acl(
            api, f"policy/{policy['ID']}", {"Rules": f'{WRITES_KEYS} key "shop/{name}" {{ policy = "deny" }}'}
        )
        await pair.synced()
        assert not await writes(pair.peer, ada, f"shop/{name}")
    await acl(pair.peer, f"policy/{policy['ID']}", method="DELETE")
    assert "ceiling policy" in await refusal(pair.peer, ada)


@pytest.mark.invariant("peer-names")
async def test_datacenter_policy_does_not_apply_in_same_named_peer_dc(pair):
    await role(pair.home, "here", WRITES_KEYS, Datacenters=["dc1"])
    await acl(pair.home, "export/west?role=here")
    ada = await pair.token("here")
    assert [await writes(it, ada) for it in (pair.home, pair.peer)] == [True, False]


async def test_imported_acl_objects_are_read_only_and_cannot_be_reexported(pair):
    ada = await pair.token("ops")
    own = await pair.peer.told("GET", "/v1/acl/token/self", None, ada["SecretID"])
    shared = await acl(pair.peer, "role/name/ops@east", method="GET")
    assert (own["Home"], own["Roles"]) == ("east", [{"ID": shared["ID"], "Name": "ops@east"}])
    assert await acl(pair.peer, "roles", method="GET") == []
    assert await acl(pair.peer, "roles?imported", method="GET") == [shared]
    for path in f"token/{own['AccessorID']}", f"role/{shared['ID']}":
        for method in "PUT", "DELETE":
            assert "read-only" in (await pair.peer.call(method, f"/v1/acl/{path}", {}))[1]
    assert (await pair.peer.call("PUT", "/v1/acl/token", {"Roles": own["Roles"]}))[0] == 400
    assert "re-exported" in (await pair.peer.call("PUT", "/v1/acl/export/east?role=ops@east"))[1]
    assert "log out there" in (await pair.peer.call("POST", "/v1/acl/logout", None, ada["SecretID"]))[1]


async def test_partitioned_peer_can_block_one_token_and_rejects_all_imports_after_max_stale(
    pair, monkeypatch
):
    ada, bob = await pair.token("ops"), await pair.token("ops")
    pair.cable.plug(None)
    await acl(pair.home, f"token/{ada['AccessorID']}", method="DELETE")
    assert await writes(pair.peer, ada)
    await acl(pair.peer, f"block/{ada['AccessorID']}@east")
    assert "blocked" in await refusal(pair.peer, ada)
    now_ms = state(pair.peer).time_ms
    with monkeypatch.context() as patch:
        for minutes, works in (55, True), (61, False):
            patch.setattr(
                pair.peer.client.registry.authenticator, "_now_ms", lambda it=minutes: now_ms + it * 60_000
            )
            assert await writes(pair.peer, bob) == works
        assert "cut off for over 1h" in await refusal(pair.peer, bob)
    await acl(pair.peer, f"block/{ada['AccessorID']}@east", method="DELETE")
    assert await writes(pair.peer, ada)
    pair.cable.plug(pair.peer.client)
    await pair.synced()
    assert [await writes(pair.peer, it) for it in (ada, bob)] == [False, True]


async def test_imported_token_expires_by_importing_clusters_clock(pair):
    ada = await pair.token("ops", ExpirationTTL="5m")
    pair.peer.client.registry.authenticator._now_ms = lambda: state(pair.peer).time_ms + 301_000
    assert await refusal(pair.peer, ada) == "ACL not found"


async def test_snapshot_restore_in_importing_cluster_keeps_revoked_tokens_invalid(pair):
    ada, bob, eve = [await pair.token("ops") for _ in range(3)]
    archive = await save(pair.peer)
    await acl(pair.home, f"token/{ada['AccessorID']}", method="DELETE")
    await acl(pair.peer, f"block/{bob['AccessorID']}@east")
    await pair.synced()
    pair.cable.plug(None)
    await pair.peer.told("PUT", "/v1/snapshot", archive)
    assert [await writes(pair.peer, it) for it in (ada, bob, eve)] == [False, False, True]
    async with guarded_registry() as rebuilt:
        await rebuilt.told("PUT", "/v1/snapshot", archive)
        assert not await writes(rebuilt, ada)


async def test_snapshot_restore_in_exporting_cluster_syncs_but_keeps_removed_exports_removed(pair):
    await role(pair.home, "old", WRITES_KEYS)
    await acl(pair.home, "export/west?role=old")
    ada, bob = await pair.token("ops"), await pair.token("old")
    archive = await save(pair.home)
    await acl(pair.home, "export/west?role=old", method="DELETE")
    eve = await pair.token("ops")
    await pair.home.told("PUT", "/v1/snapshot", archive)
    await pair.synced()
    assert [await writes(pair.peer, it) for it in (ada, bob, eve)] == [True, False, False]


async def test_reestablishing_peering_that_imports_roles_requires_acl_write(pair):
    secret = await pair.peer.secret('peering = "write"')
    assert "acl:write" in (await pair.peer.call("POST", "/v1/peering/token", {"PeerName": "east"}, secret))[1]
    await acl(pair.peer, "import/east", method="DELETE")
    unused = await invite(pair.peer.client, acl_token=secret)
    await acl(pair.peer, "import/east", ACCEPT)
    assert "withdrawn" in (await accept(pair.home.client, unused, acl_token=MANAGEMENT))[1]


@pytest.mark.parametrize(
    ("first", "then"),
    [
        ("acl token update {} --role plain", "acl token delete --subject ada"),
        ("acl peer unexport west ops", "acl token delete --subject ada"),
        ("acl role delete ops", "acl token delete {}"),
        ("acl policy delete ops", "acl auth-method delete corp"),
    ],
)
async def test_revocation_reports_failure_while_peer_may_still_have_token(
    pair, weft, monkeypatch, first, then
):
    await acl(pair.home, "role", {"Name": "plain"})
    ada, other = await login_at(pair, TokenLocality="global"), await pair.token("plain", Local=True)
    pair.cable.is_silent = True
    monkeypatch.setattr(shared_roles, "CONFIRM_S", 0.05)
    monkeypatch.setattr(enforcement, "REQUIRED_WAIT_S", 0)
    assert "confirmed" in await weft(pair.home, first.format(ada["AccessorID"]), 6)
    assert "not confirmed by peer west" in await weft(pair.home, then.format(ada["AccessorID"]), 6)
    assert await writes(pair.peer, ada)
    await weft(pair.home, f"acl token delete {other['AccessorID']}")


@pytest.mark.parametrize(
    "words",
    ["token update {} --role plain", "role update ops --policy plain", "policy update ops --rules="],
)
async def test_update_that_must_be_enforced_fails_while_peer_is_silent(pair, weft, monkeypatch, words):
    await role(pair.home, "plain", WRITES_KEYS)
    ada = await pair.token("ops")
    pair.cable.is_silent = True
    monkeypatch.setattr(shared_roles, "CONFIRM_S", 0.05)
    monkeypatch.setattr(enforcement, "REQUIRED_WAIT_S", 0)
    command = f"acl {words.format(ada['AccessorID'])}"
    assert "not confirmed by peer west" in await weft(pair.home, command, 6)


async def test_logout_and_peering_deletion_warn_when_peer_is_unreachable(pair):
    async def warnings(method, path, secret=MANAGEMENT):
        headers = (await pair.home.client.call(method, f"/v1/{path}", X_Consul_Token=secret))[1]
        return headers.get("X-Weft-Warnings", "")

    first, ada, bob = [await login_at(pair, TokenLocality="global") for _ in range(3)]
    await until(lambda: health_of(state(pair.home), "west").is_live)
    assert not await warnings("POST", "acl/logout", first["SecretID"])
    pair.cable.plug(None)
    await until(lambda: not health_of(state(pair.home), "west").is_live)
    assert "west is cut off" in await warnings("POST", "acl/logout", ada["SecretID"])
    assert "west is cut off" in await warnings("DELETE", "peering/west")
    assert "west is cut off" in await warnings("DELETE", f"acl/token/{bob['AccessorID']}")


async def test_revoking_by_subject_deletes_credentials_even_after_login_token_is_gone(pair, weft):
    rules = 'service "web" { policy = "write" } node "n" { policy = "write" }'
    for api, name in (pair.home, "ops"), (pair.peer, "ceiling"):
        await acl(
            api, f"policy/{(await acl(api, f'policy/name/{name}', method='GET'))['ID']}", {"Rules": rules}
        )
    ada = await login_at(pair, TokenLocality="global")
    instance = {"Node": "n", "Address": "127.0.0.1", "Service": {"Service": "web", "Port": 80}}
    for api in pair.home, pair.peer:
        await api.told("PUT", "/v1/catalog/register?credential", instance, ada["SecretID"])
    await pair.home.told("DELETE", f"/v1/acl/token/{ada['AccessorID']}?credentials=keep")
    await pair.synced()
    for api in pair.home, pair.peer:
        assert "hold credentials" in await weft(api, "acl token list --subject ada")
    assert "--revoke-credentials" in await weft(pair.home, "acl token delete --subject ada", 1)
    assert "--revoke-credentials" in await weft(
        pair.home, "acl token delete --subject ada --keep-credentials"
    )
    for api in pair.home, pair.peer:
        assert "n/web" in await weft(api, "acl token delete --subject ada --revoke-credentials")
        assert not state(api)[CREDENTIALS]


@pytest.mark.parametrize("name", ["ceiling", "newer"])
async def test_snapshot_restore_keeps_ceiling_policy_set_after_snapshot(pair, name):
    ada, archive = await pair.token("ops"), await save(pair.peer)
    old = await acl(pair.peer, "policy/name/ceiling", method="GET")
    await acl(pair.peer, f"policy/{old['ID']}", method="DELETE")
    await acl(pair.peer, "policy", {"Name": name, "Rules": CEILING})
    await acl(pair.peer, "import/east", {"Ceiling": {"Name": name}})
    await pair.peer.told("PUT", "/v1/snapshot", archive)
    assert [await writes(pair.peer, ada, it) for it in ("shop/a", "above")] == [True, False]


async def test_token_keeps_expiry_time_zone_and_warns_of_ignored_namespace():
    async with guarded_registry() as api:
        for hours in 2, -3.5:
            zone = timezone(timedelta(hours=hours))
            ends = datetime.fromtimestamp(state(api).time_ms // 1000 + 3600, zone).isoformat()
            row = await acl(api, "token", {"ExpirationTime": ends})
            assert (await acl(api, f"token/{row['AccessorID']}", {}))["ExpirationTime"] == ends
        assert (await api.call("PUT", f"/v1/acl/token/{row['AccessorID']}?cas=a", {}))[0] == 400


async def test_cli_shares_login_tokens_and_reports_no_false_revocation(pair, weft, monkeypatch):
    login = partial(login_at, pair)
    await login()
    assert "--token-locality global" in await weft(pair.home, "acl peer export west ops")
    assert not await writes(pair.peer, await login())
    await weft(pair.home, "acl auth-method update corp --token-locality global")
    assert await writes(pair.peer, ada := await login())
    assert "ops@east" in await weft(pair.peer, "acl peer list")
    assert "still has tokens from east" in await weft(pair.peer, "acl token delete --subject ada", 1)
    monkeypatch.setattr(shared_roles, "CONFIRM_S", 30)
    assert "not confirmed" not in await weft(pair.home, "acl token delete --subject ada")
    assert not await writes(pair.peer, ada)

    ada = await login()
    rule = {"AuthMethod": "corp", "BindType": "role", "BindName": "ops"}
    await acl(pair.home, "binding-rule", rule)
    (first,) = ada["Login"]["BindingRules"]
    assert "Confirmed by west" in await weft(pair.home, f"acl binding-rule delete {first}")
    assert not await writes(pair.peer, ada)

    ada = await login()
    pair.cable.is_silent = True
    monkeypatch.setattr(shared_roles, "CONFIRM_S", 0.1)
    monkeypatch.setattr(enforcement, "REQUIRED_WAIT_S", 0)
    assert "not confirmed by peer west" in await weft(pair.home, f"acl token delete {ada['AccessorID']}", 6)
    await weft(pair.peer, "acl token block --subject ada")
    assert not await writes(pair.peer, ada)
    await weft(pair.peer, "acl token unblock --subject ada")
    assert await writes(pair.peer, ada)


@pytest.mark.invariant("peer-names")
async def test_peer_cannot_overwrite_or_reference_local_acl_objects():
    async with guarded_registry() as api, hand_driven(api.client, MANAGEMENT) as dial:
        admin = await role(api, "ceiling", WRITES_KEYS)
        local = await acl(api, "token", {"Roles": [{"Name": "ceiling"}]})
        foreign, unreadable = {"SecretID": "foreign"}, {"SecretID": "unreadable"}

        def shared(row, *roles):
            digest = shared_digest(row["SecretID"], "east.weft", api.client.registry.trust_domain)
            return SharedToken(digest=digest, roles=[admin["ID"], *roles]).SerializeToString()

        objects = {
            f"role/{admin['ID']}": SharedRole(name="ceiling").SerializeToString(),
            f"role/{acl_id(1)}": SharedRole(name="newer", policies=['cat = "deny"']).SerializeToString(),
            f"token/{local['AccessorID']}": shared(foreign),
            f"token/{acl_id(1)}": shared(local),
            f"token/{acl_id(2)}": shared(unreadable, acl_id(1)),
        }
        update = pb.Frame(update={"acl": objects})
        assert "does not accept" in await ends(await dial(), update)
        await acl(api, "import/east", ACCEPT)
        wire = await dial()
        assert "neither a role nor" in await refusals(wire, acl=objects | {"policy/a": b"x"})
        api.client.registry.authenticator._now_ms = lambda: 0  # this peer has never finished a sync
        assert [await writes(api, it) for it in (local, foreign)] == [True, False]
        own = await api.told("GET", "/v1/acl/token/self", None, "foreign")
        assert own["AccessorID"] == f"{local['AccessorID']}@east"
        assert "one of its roles failed" in await refusal(api, unreadable)
        assert "does not decode" in await refusals(wire, acl={f"role/{admin['ID']}": b"\xff"})
        assert "one of its roles failed" in await refusal(api, foreign)
        assert "does not decode" in await refusals(wire, acl={f"token/{local['AccessorID']}": b"\xff"})
        assert "ACL not found" in await refusal(api, foreign)


async def test_sign_in_at_a_provider_works_at_the_peer_under_the_persons_name(pair, weft, tmp_path):
    site = OidcRegistry(pair.home.client)
    async with running_provider(tmp_path) as site.provider:
        method = {"Name": "corp", "Type": "oidc", "TokenLocality": "global", "Config": site.provider.config()}
        await acl(pair.home, "auth-method", method)
        await site.bind("")
        ada = (await site.sign_in())[1]
    await pair.synced()
    assert await writes(pair.peer, ada)
    assert "ada@example.com (ada at https://" in await weft(pair.peer, "acl token list")
