"""The stream between two registries: differences, broken links, roots, and a peer that breaks the rules."""

import asyncio
import json

import pytest

from ca.rotation import PEER_WAIT_MS, Phase
from registry.catalog import snapshot
from registry.catalog.tables.authority import peers_blocking_rotation, read_authority
from registry.catalog.tables.imported_services import IMPORTED_SERVICES
from registry.catalog.tables.peer_health import import_age_ms
from registry.catalog.tables.peer_links import PEER_LINKS
from registry.catalog.tables.peer_trust import PEER_TRUST
from registry.catalog.tables.roots import active_root
from registry.peering import limits
from registry.peering.errors import PeeringDeleted, UnknownToPeer
from tests.support.control_plane.peering import (
    Cable,
    accept,
    active,
    ends,
    export,
    hand_driven,
    imported,
    imports,
    invite,
    join,
    refusals,
    shown,
)
from tests.support.control_plane.registry import mesh
from tests.support.identity.external_ca import ExternalAuthority, named, pem
from tests.support.identity.pki import Domain, csr
from tests.support.waiting import until
from weft.pb.mesh.v1.mesh_pb2 import SignCertificateRequest
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedGateways, ExportedTrust


def state(client):
    return client.registry.log.view()


def trust(client, peer):
    return state(client)[PEER_TRUST].get((peer,)).decode()


async def test_peers_under_one_external_root_trust_only_each_others_own_ca(east, west):
    company = ExternalAuthority.root()

    async def install(client, name):
        request = json.loads((await client.call("POST", "/v1/connect/ca/csr"))[2])["CSR"]
        chain = pem(company.sign(request, subject=named(name)), company.certificate)
        return await client.call("PUT", "/v1/connect/ca/chain", {"Certificates": chain})

    await join(east, west)
    assert (await install(west, "Mesh"))[0] == 200
    await until(lambda: active_root(state(west)).certificate_der in trust(east, "west").roots_der)
    assert len(trust(east, "west").roots_der) == 2
    assert b"the CA of the peer west also has the subject" in (await install(east, "mesh"))[2]
    assert (await install(east, "East"))[0] == 200
    await until(lambda: not peers_blocking_rotation(state(east)))


async def test_only_exported_services_are_imported_and_track_catalog(east, west):
    await join(east, west)
    await west.register({"Name": "vault", "Port": 2})
    await west.register({"Name": "orders", "Port": 1, "Check": {"TTL": "1h"}})
    await export(west, "east", "orders")
    await imported(east, "west", "orders")
    await west.put("/v1/agent/check/warn/service:orders")
    await until(lambda: "warning" in str(imports(east, "west")))
    assert b"vault" not in b"".join(snapshot.encode(state(east)))
    await west.put("/v1/connect/intentions/exact?source=web@east&destination=vault", {"Action": "allow"})
    link = (await west.get("/v1/peering/east"))["Link"]
    assert (link["ExportedNotAllowed"], link["AllowedNotExported"]) == (["orders"], ["vault"])
    await west.put("/v1/agent/service/deregister/orders")
    await until(lambda: not imports(east, "west")["orders"].instances)
    await export(west, "north", "orders")
    await until(lambda: not imports(east, "west"))


async def test_stream_timeout_keeps_imports_and_reconnect_applies_only_changes(east, west, monkeypatch):
    await export(west, "east", "stays", "goes")
    async with Cable(west) as cable:
        await join(east, west, ServerExternalAddresses=[cable.address])
        row = state(east)[IMPORTED_SERVICES].get(("west", "stays"))
        with monkeypatch.context() as patch:
            cable.is_silent = True
            patch.setattr(limits, "HEARTBEAT_TIMEOUT_S", 0.1)
            await export(west, "east", "stays", "comes")
            failing = await shown(east, "west", "FAILING")
        assert failing["StreamStatus"]["ImportedServices"] == ["goes", "stays"]
        assert failing["PeerServerAddresses"] == [cable.address]
        assert import_age_ms(state(east), "west", state(east).time_ms) > 0
        cable.plug(west)
        await active(east, "west")
        assert list(imports(east, "west")) == ["comes", "stays"]
        assert state(east)[IMPORTED_SERVICES].get(("west", "stays")) is row


async def test_dialler_learns_peer_servers_and_keeps_configured_address(east, west):
    async with Cable(west) as cable:
        await accept(east, await invite(west), ServerExternalAddresses=[cable.address])
        await until(lambda: state(east)[PEER_LINKS].get(("west",)).learnt_addresses)
        cable.plug(None)
        await export(west, "east", "orders")
        await imported(east, "west", "orders")
        assert (await east.get("/v1/peering/west"))["PeerServerAddresses"] == [
            cable.address,
            west.registry.grpc,
        ]


async def test_connected_peering_reports_failing_while_imports_are_stalled(east, west, monkeypatch):
    await join(east, west)
    propose, free = east.registry.log.propose, asyncio.Event()

    async def stuck(command):
        if command.HasField("import_from_peer"):
            await free.wait()
        return await propose(command)

    with monkeypatch.context() as patch:
        patch.setattr(east.registry.log, "propose", stuck)
        await export(west, "east", "orders")
        session = east.registry.peer_links.peer_state(state(east)[PEER_LINKS].get(("west",))).session
        await until(lambda: session.freshness.waiting == 1)
        patch.setattr(limits, "STALE_S", 0.2)
        assert (await shown(east, "west", "FAILING", "changes wait"))["Link"]["Connected"]
    free.set()
    await imported(east, "west", "orders")
    await active(east, "west")


@pytest.mark.parametrize(
    ("bound", "value"), [("SERVICES_MAX", 1), ("IMPORT_BYTES_MAX", 2000), ("SERVICE_BYTES_MAX", 2000)]
)
async def test_export_over_limit_is_rejected_with_warning_on_both_sides(
    east, west, monkeypatch, bound, value
):
    monkeypatch.setattr(limits, bound, value)
    await west.register({"Name": "b", "Meta": dict.fromkeys("abcde", "x" * 500)})
    await export(west, "east", "a", "b")
    await join(east, west)
    assert list(imports(east, "west")) == ["a"]
    assert "import b is refused" in (await east.get("/v1/peering/west"))["Link"]["Warnings"][0]
    assert "refuses export b" in (await west.get("/v1/peering/east"))["Link"]["Warnings"][0]


@pytest.mark.invariant("revocation")
async def test_certificate_revocation_is_replicated_to_peer(east, west):
    await join(east, west)
    credential = await west.credential({"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}})
    async with west.channel() as channel:
        await mesh(channel).SignCertificate(
            SignCertificateRequest(csr_der=csr()), metadata=[credential.metadata()]
        )
    await west.put("/v1/agent/service/deregister/web")
    await until(lambda: len(trust(east, "west").revocations.leaves) == 1)


@pytest.mark.invariant("rotation")
@pytest.mark.parametrize("heals", [True, False])
async def test_old_root_removal_waits_for_peers_until_timeout(east, west, monkeypatch, heals):
    async def phase_at(now_ms):
        monkeypatch.setattr(west.registry._writer, "now_ms", lambda: now_ms)
        monkeypatch.setattr(west.registry._writer, "settled_time_ms", lambda: now_ms)
        await west.registry.rotation.step()
        return read_authority(state(west)).rows.phase

    async with Cable(west) as cable:
        await join(east, west, ServerExternalAddresses=[cable.address])
        cable.plug(None)
        epoch = state(east).roots_epoch
        await west.put("/v1/connect/ca/configuration?rotate=true", {})
        await until(lambda: peers_blocking_rotation(state(west)) == ["east"])
        last_ms = read_authority(state(west)).rows.retire_at_ms + PEER_WAIT_MS - 1
        assert await phase_at(last_ms) is Phase.SWITCHED
        assert (
            b"waits for east" in (await west.call("PUT", "/v1/connect/ca/configuration?rotate=true", {}))[2]
        )
        if heals:
            cable.plug(west)
            await until(lambda: not peers_blocking_rotation(state(west)))
        assert await phase_at(last_ms + (not heals)) is Phase.STEADY
        cable.plug(west)
        await until(lambda: trust(east, "west").roots_der == [active_root(state(west)).certificate_der])
        assert state(east).roots_epoch == epoch


@pytest.mark.invariant("clocks")
async def test_peer_clock_skew_is_reported_but_not_adopted(east, west, monkeypatch):
    await join(east, west)
    ahead_ms = state(west).time_ms + 3_600_000
    monkeypatch.setattr(west.registry._writer, "now_ms", lambda: ahead_ms)
    await export(west, "east", "orders")
    await imported(east, "west", "orders")

    async def warnings():
        return (await east.get("/v1/peering/west"))["Link"]["Warnings"]

    assert "clocks differ" in (await until(warnings, "a warning"))[0]
    assert state(east).time_ms < ahead_ms - 3_000_000


@pytest.mark.invariant("trust-domain")
async def test_peer_cannot_update_another_trust_domain(west):
    own, ours = Domain("east.weft").root_der, west.registry.trust_domain
    leaf = {"serial": b"\1", "trust_domain": "east.weft"}
    async with hand_driven(west) as dial:
        wire = await dial()
        for text, roots, leaves in (
            ("known under another trust domain", [own, active_root(state(west)).certificate_der], []),
            ("not a CA of east.weft", [Domain(ours).root_der], []),
            ("not a self-signed certificate", [b"junk"], []),
            ("1 to 32 distinct roots", [], []),
            ("1 to 32 distinct roots", [bytes([n]) for n in range(33)], []),
            ("revocation is of another trust domain", [own], [leaf | {"trust_domain": ours}]),
            ("more than 20000 revocations", [own], [leaf] * 20_001),
        ):
            body = ExportedTrust(roots_der=roots, revocations={"leaves": leaves}).SerializeToString()
            assert text in await refusals(wire, trust=body)
            assert trust(west, "east").roots_der == [own] * (own in roots)
            assert {it.trust_domain for it in trust(west, "east").revocations.leaves} <= {"east.weft"}


@pytest.mark.invariant("revocation")
async def test_bad_parts_hold_up_no_revocation_and_revocations_accumulate(west):
    own = Domain("east.weft").root_der
    gateways = ExportedGateways(gateways=[{"address": "127.0.0.1", "port": n + 1} for n in range(999)])
    bad = {"gateways": gateways.SerializeToString(), "services": {"a" * 999: b"x"}}
    async with hand_driven(west) as dial:
        wire = await dial()
        for serial, ends_s in (b"\1", 1), (b"\2", 2**33), (b"\3", 2**33 + 1):
            leaves = [{"serial": serial, "trust_domain": "east.weft", "not_after_unix_s": ends_s}]
            body = ExportedTrust(roots_der=[b"junk", own], revocations={"leaves": leaves}).SerializeToString()
            said = await refusals(wire, trust=body, **bad)
            assert all(it in said for it in ("self-signed", "gateways", "service"))
        assert "does not decode" in await refusals(wire, trust=b"\xff")
    assert trust(west, "east").roots_der == [own]
    assert [it.serial for it in trust(west, "east").revocations.leaves] == [b"\2", b"\3"]


async def test_peer_with_anothers_ca_name_is_told_and_a_new_chain_mends_it(east, west):
    company = ExternalAuthority.root()

    async def install(client, name):
        request = json.loads((await client.call("POST", "/v1/connect/ca/csr"))[2])["CSR"]
        chain = pem(company.sign(request, subject=named(name)), company.certificate)
        assert (await client.call("PUT", "/v1/connect/ca/chain", {"Certificates": chain}))[0] == 200
        return active_root(state(client)).certificate_der

    async def is_told():
        said = str((await west.get("/v1/peering/east"))["Link"]["Warnings"])
        return "the peer refuses part of our CA roots" in said

    await install(east, "Mesh")
    taken = await install(west, "Mesh")
    await join(east, west)
    await until(is_told)
    assert "a subject of its own" in (await east.get("/v1/peering/west"))["Link"]["Warnings"][0]
    mended = await install(west, "West")
    await until(lambda: mended in trust(east, "west").roots_der)
    assert taken not in trust(east, "west").roots_der


async def test_protocol_violations_close_stream(west, monkeypatch):
    async with hand_driven(west) as dial:
        services = dict.fromkeys(map(str, range(10_001)), b"")
        for text, frame in (
            ("out of order", pb.Frame(ack={})),
            ("more than 256 services", pb.Frame(update={"removed": ["a"] * 257})),
            ("at most 10000", pb.Frame(inventory={"services": services, "accepts_roles": False})),
        ):
            assert text in await ends(await dial(), frame)
        monkeypatch.setattr(
            "registry.peering.session.Session._run_in_slices", lambda *_: asyncio.Event().wait()
        )
        assert "more than 16 updates" in await ends(await dial(), *[pb.Frame(update={})] * 17)


async def test_stream_requires_secret_of_existing_peering(west):
    async with hand_driven(west) as dial:
        with pytest.raises(UnknownToPeer):
            await dial(stream_secret="wrong")
        wire = await dial()
        await west.call("DELETE", "/v1/peering/east")
        assert "deleted" in await ends(wire)
        with pytest.raises(PeeringDeleted):
            await dial()
