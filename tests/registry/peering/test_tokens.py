"""Inviting and accepting: each bad input gets one line, and leaves nothing half joined."""

import base64

import msgspec
import orjson
import pytest

from registry.audit.settings import AuditSettings
from registry.catalog import snapshot
from registry.catalog.tables.peerings import established_peers
from registry.errors import NotReady
from registry.identity.management import ManagementToken
from registry.peering.token import Remote, parse_token
from registry.processes.settings import AclSettings
from tests.support.control_plane.peering import (
    Cable,
    accept,
    active,
    export,
    imported,
    invite,
    join,
    peered,
    shown,
)
from tests.support.control_plane.registry import running_registry
from tests.support.real_processes.servers import TOKEN


async def refused(east, west, token, text, name="west", **more):
    before = established_peers(west.registry.log.view())
    status, answer = await accept(east, token, name, **more)
    assert status in (400, 500)
    assert text in answer
    assert "\n" not in answer
    assert await east.get("/v1/peerings") == []
    assert [it.name for it in established_peers(west.registry.log.view())] == [it.name for it in before]


def edited(token, **fields):
    return msgspec.structs.replace(parse_token(token), **fields).encode()


def shift_clock(monkeypatch, client, by_ms):
    now_ms = client.registry._writer.now_ms
    monkeypatch.setattr(client.registry._writer, "now_ms", lambda: now_ms() + by_ms)


async def test_token_has_consul_fields_and_establishes_peering(east, west):
    token = await invite(west, Meta={"env": "prod"})
    fields, pending = orjson.loads(base64.b64decode(token)), await shown(west, "east", "PENDING")
    assert (fields["PeerID"], fields["ServerAddresses"]) == (pending["ID"], [west.registry.grpc])
    assert await accept(east, f"{token[:70]}\r\n{token[70:]}\n") == (200, "{}")
    ours, theirs = await shown(east, "west", "ACTIVE"), await shown(west, "east", "ACTIVE")
    assert (ours["PeerID"], ours["ID"], theirs["Meta"]) == (theirs["ID"], theirs["PeerID"], {"env": "prod"})
    assert ours["Remote"]["TrustDomain"] == west.registry.trust_domain


async def test_token_is_single_use_and_peer_name_is_bound_to_its_cluster(east, west):
    token = await invite(west)
    await accept(east, token)
    await active(east, "west")
    assert "was used already" in (await accept(east, token))[1]
    assert "peered as west" in (await accept(east, await invite(west, "again"), "twice"))[1]
    assert b"west invited" in (await east.call("POST", "/v1/peering/token", {"PeerName": "west"}))[2]
    async with running_registry() as third:
        await refused(third, west, token, "was used already; get a new one")
        await refused(third, west, await invite(west), "is with another cluster")
    assert (await shown(east, "west", "ACTIVE"))["Link"]["Connections"] == 1


async def test_only_same_dialler_may_reuse_token_after_lost_response(east, west, monkeypatch):
    async def lost(_build):
        raise NotReady("the leader died")

    token = await invite(west)
    with monkeypatch.context() as patch:
        patch.setattr(east.registry._writer, "propose", lost)
        assert (await accept(east, token))[0] == 500
    await shown(west, "east", "ESTABLISHING")
    async with running_registry() as third:
        await refused(third, west, token, "was used already")
    assert (await accept(east, token))[0] == 200
    await active(west, "east")


async def test_replaced_withdrawn_and_expired_peering_tokens_are_rejected(east, west, monkeypatch):
    replaced, withdrawn = await invite(west), await invite(west)
    await refused(east, west, replaced, "replaced or withdrawn")
    await west.call("DELETE", "/v1/peering/east")
    await refused(east, west, withdrawn, "replaced or withdrawn")
    expired = await invite(west, ExpirationTTL="10s")
    shift_clock(monkeypatch, west, 11_000)
    await refused(east, west, expired, "has expired; get a new one")


async def test_bad_input_does_not_use_up_the_token(east, west, monkeypatch):
    token = await invite(west)
    assert "issued by this cluster" in (await accept(west, token))[1]
    for text, bad in (
        ("incomplete peering token", token[:-9]),
        ("incomplete peering token", "ü"),
        ("not from a Weft cluster", edited(token, remote=Remote("dc1"))),
        ("another trust domain", edited(token, remote=Remote("dc1", "other.consul"))),
        ("replaced or withdrawn", edited(token, establishment_secret="wrong")),
        ("is not a valid certificate", edited(token, roots_pem=("x",))),
        ("certificate is another cluster's", edited(token, roots_pem=(east.registry.registry_ca_pem,))),
        ("write HOST:PORT", edited(token, server_addresses=("127.0.0.1",))),
    ):
        await refused(east, west, bad, text)
    for name in ("dc1", "West", "default", "token", "a.b", "a" * 64, ""):
        await refused(east, west, token, "PeerName", name)
    with monkeypatch.context() as patch:
        shift_clock(patch, east, -120_000)
        await refused(east, west, token, "certificates allow 60 s; synchronise both")
    await refused(east, west, token, "not the gRPC port", ServerExternalAddresses=[west.registry.http])
    async with Cable(None) as dead:
        await refused(east, west, token, f"answers: {dead.address} (", ServerExternalAddresses=[dead.address])
        assert (await accept(east, token, ServerExternalAddresses=[dead.address, west.registry.grpc]))[
            0
        ] == 200
        await active(east, "west")


async def test_preexisting_exports_cause_warning_before_peering(east, west):
    await export(west, "east", "*")
    await export(east, "west", "web")
    made = orjson.loads((await west.call("POST", "/v1/peering/token", {"PeerName": "east"}))[2])
    assert "already exports all services to east" in made["Warnings"][0]
    body = {"PeerName": "west", "PeeringToken": made["PeeringToken"]}
    assert b"exports web to west" in (await east.call("POST", "/v1/peering/establish?dry-run", body))[2]
    assert await east.get("/v1/peerings") == []
    assert "exports web to west" in (await accept(east, made["PeeringToken"]))[1]
    await imported(west, "east", "web")


async def test_no_secret_is_stored_shown_or_logged(east, tmp_path, capsys):
    async with running_registry(audit=AuditSettings(tmp_path / "audit.log")) as west:
        token = await invite(west)
        await accept(east, token)
        seen = f"{await shown(east, 'west', 'ACTIVE')} {await shown(west, 'east', 'ACTIVE')}"
        for client in (east, west):
            seen += str(list(snapshot.encode(client.registry.log.view())))
    seen += f"{(tmp_path / 'audit.log').read_text()} {capsys.readouterr()}"
    secret = parse_token(token).establishment_secret
    assert "redeem_peering_token" in seen
    assert not [
        it for it in (token, secret, east.registry.peer_links.parts.stream_secret(secret)) if it in seen
    ]


async def test_the_status_names_only_services_that_the_token_may_read():
    async with peered(acl_token=TOKEN, acl=AclSettings(False, ManagementToken(TOKEN))) as (east, west):
        services = [{"Name": "orders", "Consumers": [{"Peer": "east"}]}]
        entry = {"Kind": "exported-services", "Name": "default", "Services": services}
        await west.call("PUT", "/v1/config", entry, X_Consul_Token=TOKEN)
        await imported(east, "west", "orders")
        for client in (east, west):
            policy = {"Name": "look", "Rules": 'peering = "read"'}
            await client.call("PUT", "/v1/acl/policy", policy, X_Consul_Token=TOKEN)
            made = await client.call(
                "PUT", "/v1/acl/token", {"Policies": [{"Name": "look"}]}, X_Consul_Token=TOKEN
            )
            for token in (TOKEN, orjson.loads(made[2])["SecretID"]):
                status, _, body = await client.call("GET", "/v1/peerings", X_Consul_Token=token)
                assert (status, b"orders" in body) == (200, token == TOKEN)


@pytest.mark.parametrize("deleter", ["east", "west"])
async def test_deletion_reaches_peer_after_partition_and_new_token_repeers(east, west, deleter):
    ours, theirs, name = (east, west, "west") if deleter == "east" else (west, east, "east")
    async with Cable(west) as cable:
        await join(east, west, ServerExternalAddresses=[cable.address])
        await export(ours, name, "orders")
        await imported(theirs, deleter, "orders")
        cable.plug(None)
        await ours.call("DELETE", f"/v1/peering/{name}")
        assert (await ours.call("GET", f"/v1/peering/{name}"))[0] == 404
        await shown(theirs, deleter, "FAILING")
        cable.plug(west)
        await shown(theirs, deleter, "TERMINATED")
        for client in (east, west):
            state = client.registry.log.view()
            assert not established_peers(state)
            assert not {"peer_trust", "imported_service"} & snapshot.count_rows(snapshot.encode(state)).keys()
        await ours.call("DELETE", "/v1/config/exported-services/default")
        await join(east, west)
        await export(ours, name, "orders")
        await imported(theirs, deleter, "orders")
