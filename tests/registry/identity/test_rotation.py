"""The CA of a running registry: its key sealed, its root rotated, its leaves recorded."""

import base64
import os
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from ca import operator_key
from ca.errors import KeyUnusable
from ca.provider import MemoryKey
from ca.rotation import Phase
from registry.catalog.tables.authority import AUTHORITY, read_authority
from registry.catalog.tables.leaves import leaves_of, service_leaf_key
from registry.catalog.tables.roots import ROOTS, active_root
from registry.identity.errors import KeyMismatch
from registry.identity.rotation import Rotation, root_row
from registry.identity.signing_key import SigningKey
from registry.processes.server import Registry
from registry.processes.settings import ServerSettings
from registry.replica.writer import Writer
from tests.registry.identity.fake_log import Server
from tests.support.control_plane.catalog import CLUSTER, MemoryCatalog, read_revocations, set_roots, stamp
from tests.support.control_plane.mesh_streams import proxy_hello
from tests.support.control_plane.registry import Client, mesh, running_registry
from tests.support.identity.pki import Domain, csr
from tests.support.waiting import until
from weft.kernel.clock import SystemClock
from weft.pb.mesh.v1 import mesh_pb2

WEB = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {}}}
ROTATE = "/v1/connect/ca/configuration?rotate"
LEAF = "/v1/agent/connect/ca/leaf/web"


class Held:
    """A key that somebody else made."""

    def __init__(self, key: ec.EllipticCurvePrivateKey) -> None:
        self._key = key

    def key(self) -> ec.EllipticCurvePrivateKey:
        return self._key


async def rotated(client: Client) -> str:
    """Asks for a new root and waits for it; its id."""
    before = (await client.get("/v1/connect/ca/roots"))["ActiveRootID"]
    await client.put(ROTATE, {})
    log = client.registry.log
    await until(
        lambda: (
            (active_root(log.view()) or before) and read_authority(log.view()).rows.phase is Phase.SWITCHED
        )
    )
    active: str = (await client.get("/v1/connect/ca/roots"))["ActiveRootID"]
    assert active != before
    return active


async def test_ca_key_is_stored_only_encrypted(tmp_path: Path) -> None:
    async with running_registry(data_dir=tmp_path / "data") as client:
        state = client.registry.log.view()
        keyring = operator_key.read_file(tmp_path / "data" / "keys" / "operator.key")
        assert state.cluster
        assert state[AUTHORITY]
        assert state[AUTHORITY].key
        plain = keyring.open(state[AUTHORITY].key, state.cluster.id)
    secret = plain.private_numbers().private_value.to_bytes(32, "big")
    for path in (tmp_path / "data").rglob("*"):
        assert not path.is_file() or secret not in path.read_bytes(), path


@pytest.mark.invariant("rotation")
async def test_new_leaves_are_signed_by_the_new_root_and_chain_to_the_old() -> None:
    async with running_registry() as client, client.channel() as channel:
        credential = await client.credential(WEB)
        await rotated(client)
        request = mesh_pb2.SignCertificateRequest(csr_der=csr())
        answer = await mesh(channel).SignCertificate(request, metadata=(credential.metadata(),))
        leaf, crossed = (x509.load_der_x509_certificate(der) for der in answer.chain_der)
        roots = (await client.get("/v1/connect/ca/roots"))["Roots"]
        old, new = (
            x509.load_pem_x509_certificate(row["RootCert"].encode())
            for row in sorted(roots, key=lambda row: bool(row["Active"]))
        )
        leaf.verify_directly_issued_by(new)
        leaf.verify_directly_issued_by(crossed)
        crossed.verify_directly_issued_by(old)


async def test_trust_bundle_identifies_active_signing_key() -> None:
    async with running_registry() as client, client.channel() as channel:
        credential = await client.credential(WEB)
        await rotated(client)

        async def hello():  # type: ignore[no-untyped-def]
            yield proxy_hello()

        stream = mesh(channel).Subscribe(hello(), metadata=(credential.metadata(),))
        delta = await stream.read()
        stream.cancel()
        (bundle,) = [each.bundle for each in delta.upserts if each.name.startswith("bundle/")]
        root = active_root(client.registry.log.view())
        assert root
        assert bundle.signing_key_id.hex(":") == root.signing_key_id
        assert len(bundle.roots_der) == 2


@pytest.mark.invariant("rotation")
async def test_requested_rotation_resumes_after_restart(tmp_path: Path) -> None:
    async with running_registry(data_dir=tmp_path / "data") as client:
        await client.registry.tasks.close()  # the driver dies
        state = client.registry.log.view()
        await client.put(ROTATE, {})
        assert read_authority(client.registry.log.view()).rows.phase is Phase.REQUESTED
    async with running_registry(data_dir=tmp_path / "data") as client:
        log = client.registry.log
        await until(lambda: read_authority(log.view()).rows.phase is Phase.SWITCHED)
        before, after = active_root(state), active_root(log.view())
        assert before and after and before.id != after.id
        await client.call("GET", LEAF)


@pytest.mark.invariant("rotation")
async def test_new_operator_key_reseals_ca_key(tmp_path: Path) -> None:
    file = tmp_path / "operator.key"
    old = base64.b64encode(os.urandom(32)).decode()
    new = base64.b64encode(os.urandom(32)).decode()

    async def sealed_by(*keys: str) -> str:
        file.write_text("\n".join(keys))
        file.chmod(0o600)
        registry = await Registry.start(
            ServerSettings(tmp_path / "data", 0, 0, "dc1", "n1", None, True, operator_key_file=file)
        )
        try:
            first = operator_key.parse(keys[0], "here")
            current = read_authority(registry.log.view()).rows

            def done() -> bool:
                key = read_authority(registry.log.view()).rows.key
                return key is not None and first.is_current(key)

            await until(done)
            assert current.key
            sealed = read_authority(registry.log.view()).rows.key
            assert sealed
            return sealed.sealed_by
        finally:
            await registry.close()

    first = await sealed_by(old, new)
    second = await sealed_by(new, old)
    assert first != second
    assert await sealed_by(new) == second
    with pytest.raises(KeyUnusable, match="specify the operator key that this cluster was set up with"):
        await sealed_by(old)


async def test_legacy_ca_key_file_is_migrated_into_log() -> None:
    """As a data directory from before keys were in the log has it."""
    world, domain = MemoryCatalog.set_up(), Domain(CLUSTER.trust_domain, datetime.now(UTC))
    row = root_row(CLUSTER.trust_domain, domain.root, ())
    world.do(set_roots(stamp(), [row], 0))
    server, signing = Server(world), SigningKey(operator_key.ephemeral_keyring())
    writer = Writer(server, SystemClock(), os.urandom)
    with pytest.raises(KeyMismatch, match=r"ca\.key from a backup"):
        await Rotation(server, writer, signing, os.urandom).ensure_root(None)
    with pytest.raises(KeyMismatch, match="restore both from one backup"):
        await Rotation(server, writer, signing, os.urandom, MemoryKey()).ensure_root(None)
    await Rotation(server, writer, signing, os.urandom, Held(domain.key)).ensure_root(None)
    assert signing.decrypt(world.state).private_numbers() == domain.key.private_numbers()
    assert [each.id for each in world.state[ROOTS].values()] == [row.id]


async def test_service_leaf_is_recorded_and_replaced_after_revocation() -> None:
    async with running_registry() as client:
        await client.register({"Name": "web", "Port": 8080})
        first = await client.get(LEAF)
        state = client.registry.log.view()
        (record,) = leaves_of(state, service_leaf_key("web"))
        assert f"{record.serial:032x}" == first["SerialNumber"].replace(":", "")
        await client.put("/v1/agent/service/deregister/web")
        assert record.serial in {row.serial for row in read_revocations(client.registry.log.view()).rows}
        assert (await client.get(LEAF))["SerialNumber"] != first["SerialNumber"]


async def test_service_leaf_is_renewed_after_root_rotation() -> None:
    async with running_registry() as client:
        first = await client.get(LEAF)
        await rotated(client)
        second = await client.get(LEAF)
        assert second["SerialNumber"] != first["SerialNumber"]
        assert second["CertPEM"].count("BEGIN CERTIFICATE") == 2
        assert (await client.get(LEAF))["SerialNumber"] == second["SerialNumber"]
