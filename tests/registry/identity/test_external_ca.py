"""The CA of a running registry moves under an external root, renews its chain, and goes back."""

import base64
import json
import os
from datetime import timedelta

import pytest
from cryptography import x509

from ca import operator_key
from ca.authority import issue_leaf_for_key, twin_root
from ca.bundle import der_to_pem
from ca.provider import private_pem
from ca.rotation import Phase
from registry.audit.settings import AuditSettings
from registry.catalog.tables.authority import read_authority
from registry.identity.external_ca import TRUSTED_ROOTS_MAX
from registry.processes.server import Registry
from registry.processes.settings import ServerSettings
from tests.support.control_plane.registry import running_registry
from tests.support.identity.external_ca import ExternalAuthority, named, new_key, openssl_refusal, pem
from tests.support.refusals import id_in
from tests.support.waiting import until
from weft.formats.json_body import TEXT_CHARS_MAX
from weft.identity.spiffe import SpiffeId

CA = "/v1/connect/ca"
LEAF = "/v1/agent/connect/ca/leaf/web"
DAY = timedelta(days=1)
COMPANY = ExternalAuthority.root(path_length=1)


async def request(client, query=""):
    status, _, body = await client.call("POST", f"{CA}/csr{query}")
    assert status == 200, body
    return json.loads(body)["CSR"]


def key_of(request_pem):
    return x509.load_pem_x509_csr(request_pem.encode()).public_key()


def chain_body(signed):
    return {"Certificates": pem(COMPANY.certificate, signed)}


async def install(client, signed):
    return json.loads(await client.put(f"{CA}/chain", chain_body(signed)))


async def refusal(client, signed):
    status, _, body = await client.call("PUT", f"{CA}/chain", chain_body(signed))
    return f"{status} {body.decode()}"


async def accepted_restore(client, saved):
    """The path of a restore that undoes a change of the signing root."""
    status, _, refusal = await client.call("PUT", "/v1/snapshot", saved)
    assert status == 409 and b"replaced CA root" in refusal
    return f"/v1/snapshot?accept={id_in(refusal.decode())}"


async def warnings_of(client, path, body):
    status, headers, answer = await client.call("PUT", path, body)
    assert status == 200, answer
    return headers.get("X-Weft-Warnings", "")


async def certify(client, **fields):
    signed = COMPANY.sign(await request(client), **fields)
    assert (await install(client, signed))["Changed"]
    return signed


async def bundle(client):
    return "".join(it["RootCert"] for it in (await client.get(f"{CA}/roots"))["Roots"])


async def status(client):
    return (await client.get(f"{CA}/configuration"))["State"]


async def is_under_company(client):
    leaf = await client.get(LEAF)
    sent = leaf.get("ExternalCertPEM", leaf["CertPEM"])
    return not openssl_refusal(sent, leaf["PrivateKeyPEM"], pem(COMPANY.certificate))


def authority(registry):
    return read_authority(registry.log.view()).rows


async def test_requests_share_one_key_until_it_is_replaced_or_certified():
    async with running_registry() as client:
        first = await request(client)
        index = await client.index(f"{CA}/configuration")
        assert key_of(await request(client)) == key_of(first)
        assert await client.index(f"{CA}/configuration") == index
        second = await request(client, "?new-key")
        assert "400 no certificate is for this CA's key" in await refusal(client, COMPANY.sign(first))
        await install(client, COMPANY.sign(second))
        assert "PendingRequest" not in await status(client)
        assert key_of(await request(client)) not in (key_of(first), key_of(second))


@pytest.mark.system
async def test_every_leaf_verifies_under_every_later_and_earlier_bundle():
    """Nothing waits for a root to retire, and the company gives each certificate the same subject."""
    async with running_registry() as client:
        bundles, leaves = [], []

        async def check(*, under_company):
            bundles.append(await bundle(client))
            leaves.append(await client.get(LEAF))
            for roots in bundles:
                for leaf in leaves:
                    assert openssl_refusal(leaf["CertPEM"], leaf["PrivateKeyPEM"], roots) == ""
            assert await is_under_company(client) is under_company

        await check(under_company=False)
        await certify(client, subject=named("Mesh"), key_id=b"\x01" * 32)
        await check(under_company=True)
        again = await request(client)
        for _ in range(2):  # a new key, then a new certificate for that key
            assert (await install(client, COMPANY.sign(again, subject=named("Mesh"))))["Changed"]
            await check(under_company=True)
        assert json.loads((await client.call("DELETE", f"{CA}/chain"))[2])["Changed"]
        await check(under_company=False)
        assert "ExternalChain" not in await status(client)
        assert not json.loads((await client.call("DELETE", f"{CA}/chain"))[2])["Changed"]


async def test_sibling_under_the_same_root_cannot_mint_an_identity():
    async with running_registry() as client:
        ours = await certify(client, subject=named("Mesh"))
        domain, now = (await client.get(f"{CA}/roots"))["TrustDomain"], ours.not_valid_before_utc + 2 * DAY
        sibling, key = COMPANY.subordinate(name="Mesh"), new_key()
        issuer = twin_root(domain, sibling.certificate, sibling.key, 1, now, now + DAY)
        leaf = issue_leaf_for_key(
            issuer, sibling.key, key.public_key(), SpiffeId(domain, "dc1", "web"), 2, now
        )
        shown = der_to_pem(leaf.leaf_der) + pem(sibling.certificate), private_pem(key).decode()
        assert openssl_refusal(*shown, pem(COMPANY.certificate)) == ""
        assert openssl_refusal(*shown, await bundle(client))


async def test_same_chain_again_changes_nothing():
    async with running_registry() as client:
        signed = await certify(client)
        await request(client)
        before = authority(client.registry)
        assert not (await install(client, signed))["Changed"]
        assert authority(client.registry) == before


async def test_audit_log_names_each_step_and_the_new_root(tmp_path):
    async with running_registry(audit=AuditSettings(tmp_path / "audit.log")) as client:
        await certify(client)
        root = (await client.get(f"{CA}/roots"))["ActiveRootID"]
    lines = (tmp_path / "audit.log").read_text().splitlines()
    assert any(f"POST {CA}/csr" in it for it in lines)
    assert any(f"PUT {CA}/chain" in it and root in it for it in lines)


async def test_chain_without_root_is_installed_with_a_warning():
    async with running_registry() as client:
        root = ExternalAuthority.root()
        issuing = root.subordinate()
        body = {"Certificates": pem(issuing.sign(await request(client)), issuing.certificate)}
        _, headers, answer = await client.call("PUT", f"{CA}/chain", body)
        assert "does not include" in headers["X-Weft-Warnings"]
        assert json.loads(answer)["ExternalChain"]["Root"] == "CN=Root,O=Example"
        leaf = await client.get(LEAF)
        assert openssl_refusal(leaf["ExternalCertPEM"], leaf["PrivateKeyPEM"], pem(root.certificate)) == ""


async def test_chain_of_large_certificates_is_installed():
    async with running_registry() as client:
        hosts = x509.SubjectAlternativeName([x509.DNSName(f"pki{it}.example.com") for it in range(100)])
        root = ExternalAuthority.root(hosts)
        issuing = root.subordinate(hosts)
        text = pem(issuing.sign(await request(client), hosts), issuing.certificate, root.certificate)
        assert len(text) > TEXT_CHARS_MAX
        assert json.loads(await client.put(f"{CA}/chain", {"Certificates": text}))["Changed"]


async def test_chain_that_ends_before_the_active_one_is_a_warning():
    async with running_registry() as client:
        asked = await request(client)
        short, long = (chain_body(COMPANY.sign(asked, life=it * DAY)) for it in (50, 100))
        assert await warnings_of(client, f"{CA}/chain", short) == ""
        assert await warnings_of(client, f"{CA}/chain", long) == ""
        assert "expires before the one that it replaces" in await warnings_of(client, f"{CA}/chain", short)


async def test_refused_chain_changes_nothing():
    async with running_registry() as client:
        await certify(client, key_id=b"fixed")
        asked, before = await request(client), authority(client.registry)
        assert "expires too soon" in await refusal(client, COMPANY.sign(asked, life=11 * DAY))
        assert "identifier of an earlier key" in await refusal(client, COMPANY.sign(asked, key_id=b"fixed"))
        code, _, text = await client.call("PUT", f"{CA}/configuration?rotate", {})
        assert (code, b"rotate --self-signed" in text) == (409, True)
        assert authority(client.registry) == before


async def test_chain_waits_for_a_rotation_whose_old_key_is_gone():
    async with running_registry() as client:
        await client.put(f"{CA}/configuration?rotate", {})
        await until(lambda: authority(client.registry).phase is Phase.SWITCHED)
        assert "409 a rotation is under way" in await refusal(client, COMPANY.sign(await request(client)))


async def test_number_of_trusted_roots_is_bounded_but_the_way_back_stays_open():
    async with running_registry() as client:
        for _ in range(TRUSTED_ROOTS_MAX - 1):
            await certify(client)
        assert "409 the mesh already trusts 8" in await refusal(client, COMPANY.sign(await request(client)))
        assert json.loads((await client.call("DELETE", f"{CA}/chain"))[2])["Changed"]


async def test_no_leaf_outlives_the_chain():
    async with running_registry() as client:
        signed = await certify(client, life=13 * DAY)
        await client.put(f"{CA}/configuration", {"Config": {"LeafCertTTL": "720h"}})
        leaf = x509.load_pem_x509_certificate((await client.get(LEAF))["CertPEM"].encode())
        leaf.verify_directly_issued_by(signed)
        assert leaf.not_valid_after_utc == signed.not_valid_after_utc


async def test_unrenewed_chain_lapses_and_a_late_renewal_installs(monkeypatch):
    async with running_registry(leaf_ttl=timedelta(hours=1)) as client:
        asked = await request(client)
        signed = COMPANY.sign(asked, life=DAY)
        await install(client, signed)
        longer = {"Config": {"LeafCertTTL": "24h"}}
        code, _, text = await client.call("PUT", f"{CA}/configuration", longer)
        assert (code, b"a self-signed root would replace it at once" in text) == (400, True)
        monkeypatch.setattr("registry.api.impact.check_ca_settings", lambda *_: None)  # in place of waiting
        await client.put(f"{CA}/configuration", longer)
        await until(lambda: authority(client.registry).pending_key)
        assert (await status(client))["ExternalChain"] == "lapsed"
        gauges = {it["Name"]: it["Value"] for it in (await client.get("/v1/agent/metrics"))["Gauges"]}
        assert gauges["weft.ca.chain_expiry_timestamp_seconds"] == signed.not_valid_after_utc.timestamp()
        assert not await is_under_company(client)
        await install(client, COMPANY.sign(asked))
        assert (await status(client))["ExternalChain"] == "active"
        assert await is_under_company(client)


async def test_restore_keeps_the_chain_and_a_newer_request():
    async with running_registry() as client:
        await certify(client)
        saved = (await client.call("GET", "/v1/snapshot"))[2]
        asked = await request(client)
        await client.call("DELETE", f"{CA}/chain")
        await client.put(await accepted_restore(client, saved), saved)
        assert await is_under_company(client)
        assert (await install(client, COMPANY.sign(asked)))["Changed"]


@pytest.mark.parametrize("is_renewal", [False, True])
async def test_restore_from_before_a_chain_warns_and_keeps_its_key(is_renewal):
    async with running_registry() as client:
        if is_renewal:
            await certify(client)
        saved = (await client.call("GET", "/v1/snapshot"))[2]
        assert await warnings_of(client, "/v1/snapshot", saved) == ""
        signed = await certify(client)
        warning = await warnings_of(client, await accepted_restore(client, saved), saved)
        assert ("another external chain" if is_renewal else "no external chain") in warning
        assert (await install(client, signed))["Changed"]
        assert await is_under_company(client)


async def test_all_keys_are_sealed_and_survive_a_new_operator_key(tmp_path):
    data, file = tmp_path / "data", tmp_path / "data/keys/operator.key"
    async with running_registry(data_dir=data) as client:
        await certify(client)
        asked, keyring = await request(client), operator_key.read_file(file)
        cluster = client.registry.log.view().cluster
        keys = [keyring.open(it, cluster.id) for it in authority(client.registry).sealed_keys]
    stored = b"".join(it.read_bytes() for it in data.rglob("*") if it.is_file())
    assert [it.private_numbers().private_value.to_bytes(32) in stored for it in keys] == [False] * 3
    new = base64.b64encode(os.urandom(32)).decode()
    file.write_text(f"{new}\n{file.read_text()}")
    registry = await Registry.start(ServerSettings(data, 0, 0, "dc1", "n1", None, True))
    try:
        await until(
            lambda: all(map(operator_key.parse(new, "here").is_current, authority(registry).sealed_keys))
        )
    finally:
        await registry.close()
    file.write_text(new)
    async with running_registry(data_dir=data) as client:
        assert (await install(client, COMPANY.sign(asked)))["Changed"]
        assert await is_under_company(client)
