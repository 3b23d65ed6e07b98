"""The invariants of identity that only whole processes can show."""

import asyncio
import contextlib
import shutil
import ssl
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from ca import operator_key
from ca.authority import issue_leaf_for_key
from ca.bundle import chain_to_pem
from ca.provider import private_pem
from registry.identity.signing_key import SigningKey
from tests.e2e.fake_sidecar import Identity, identity_of, sign, tripwire
from tests.e2e.pairs import Pair
from tests.support.control_plane.mesh_streams import proxy_hello
from tests.support.control_plane.registry import running_registry
from tests.support.identity.pki import Domain, csr
from tests.support.processes import free_port
from tests.support.protocols.grpc_matrix import connect, new_id
from tests.support.protocols.raw_h2 import Refused, client_context, raw_connection
from tests.support.real_processes.dev_mesh import DevMesh, Member, has_cached, in_thread
from tests.support.real_processes.matrix_app import Wish
from tests.support.waiting import eventually, until
from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2_grpc

UNAUTHENTICATED = grpc.StatusCode.UNAUTHENTICATED


def context_of(identity: Identity, folder: Path) -> ssl.SSLContext:
    return client_context(folder, identity.chain_pem, identity.key_pem)


@pytest.mark.invariant("credentials")
async def test_leaf_identity_comes_from_credential_not_csr(mesh: DevMesh, pair: Pair) -> None:
    wanted = pair.client.credential
    other = f"spiffe://{wanted.trust_domain}/ns/default/dc/dc1/svc/matrix"
    identity = await identity_of(mesh, pair.client, claims=[other])
    assert identity.uris == [f"spiffe://{wanted.trust_domain}/ns/default/dc/dc1/svc/client"]


@pytest.mark.invariant("credentials")
@pytest.mark.parametrize("fault", ["none", "empty", "garbage", "stolen secret", "wrong secret"])
async def test_certificate_signing_requires_instance_credential(
    mesh: DevMesh, pair: Pair, fault: str
) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await sign(mesh, _metadata(pair, fault), csr())
    assert caught.value.code() is UNAUTHENTICATED


@pytest.mark.invariant("credentials")
@pytest.mark.parametrize("fault", ["none", "empty", "garbage", "stolen secret", "wrong secret"])
async def test_config_subscription_requires_instance_credential(
    mesh: DevMesh, pair: Pair, fault: str
) -> None:
    assert await in_thread(_subscribe, mesh, _metadata(pair, fault)) is UNAUTHENTICATED


def _subscribe(mesh: DevMesh, metadata: tuple[tuple[str, str], ...]) -> grpc.StatusCode:
    """The status that ends the stream. Blocking: grpc.aio would tell of its own failed write instead."""
    hello = proxy_hello()
    with grpc.secure_channel(mesh.grpc_address, mesh.registry_trust) as channel:
        stub: Any = mesh_pb2_grpc.MeshStub(channel)
        with pytest.raises(grpc.RpcError) as caught:
            list(stub.Subscribe(iter([hello]), metadata=metadata, timeout=60))
        code: grpc.StatusCode = caught.value.code()
        return code


def _metadata(pair: Pair, fault: str) -> tuple[tuple[str, str], ...]:
    own = pair.client.credential
    if fault == "none":
        return ()
    if fault == "empty":
        return (("weft-credential", ""),)
    if fault == "garbage":
        return (("weft-credential", "let me in"),)
    if fault == "stolen secret":  # sound, but of another instance
        return (replace(own, instance_key=pair.server.credential.instance_key).metadata(),)
    return (replace(own, secret="A" * 43).metadata(),)


@pytest.mark.invariant("secrets")
def test_world_readable_credential_file_is_rejected(mesh: DevMesh, pair: Pair) -> None:
    exposed = mesh.folder / "exposed.json"
    exposed.write_bytes(pair.client.credential_path.read_bytes())
    exposed.chmod(0o644)
    child = mesh.processes.start_weft("exposed", "sidecar", "--credential", str(exposed))
    code = child.wait(60)
    mesh.processes.forget(child)
    said = child.said().strip()
    assert code != 0
    assert len(said.splitlines()) == 1 and str(exposed) in said
    assert pair.client.credential.secret not in said


@pytest.mark.invariant("secrets")
def test_sidecar_state_files_are_owner_only(mesh: DevMesh) -> None:
    member = mesh.add("keeper", app_port=free_port(), sidecar=False)
    state = mesh.folder / "keeper-state"
    mesh.start_sidecar(member, "--state-dir", str(state))
    mesh.wait(member)
    eventually(lambda: has_cached(state, member), "a cached snapshot")
    for path in (state, *state.rglob("*")):
        assert path.stat().st_mode & 0o077 == 0, f"{path} is open to others"


@pytest.mark.invariant("secrets")
def test_leaf_endpoint_returns_private_key(mesh: DevMesh) -> None:
    chain, key = mesh.registry.leaf("client")
    assert "BEGIN CERTIFICATE" in chain and "PRIVATE KEY" in key


@pytest.mark.invariant("server-identity")
async def test_registry_certificate_uses_separate_root(mesh: DevMesh, pair: Pair) -> None:
    host, port = mesh.grpc_address.rsplit(":", 1)
    registry_root = pair.client.credential.registry_ca_pem
    mesh_roots = await in_thread(mesh.registry.roots_pem)
    for roots, trusted in ((registry_root, True), (mesh_roots, False)):
        context = ssl.create_default_context(cadata=roots)
        context.set_alpn_protocols(["h2"])
        verdict = contextlib.nullcontext() if trusted else pytest.raises(ssl.SSLCertVerificationError)
        with verdict:
            _, writer = await asyncio.open_connection(host, int(port), ssl=context)
            writer.close()
            with contextlib.suppress(ssl.SSLError, ConnectionError):
                await writer.wait_closed()


@pytest.mark.invariant("revocation")
async def test_revoked_instance_can_neither_connect_nor_get_new_leaf(mesh: DevMesh, tmp_path: Path) -> None:
    server = mesh.add("lender")
    thief = mesh.add("thief", app_port=free_port(), sidecar=False)
    await in_thread(mesh.registry.intend, "thief", "lender", "allow")
    await in_thread(mesh.wait, server)
    context = context_of(await identity_of(mesh, thief), tmp_path)
    async with raw_connection(server.public_port, context) as client:
        stream = client.request("/matrix.v1.Matrix/Bidi", body=b"open", end=False)
        await client.has_data(stream)
        await mesh.revoke(thief)
        await client.until_closed()
    with pytest.raises(Refused):
        async with raw_connection(server.public_port, context):
            pass
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await identity_of(mesh, thief)
    assert caught.value.code() is UNAUTHENTICATED


@pytest.mark.invariant("revocation")
@pytest.mark.parametrize("how", ["revoked", "deregistered"])
async def test_sidecar_of_revoked_instance_exits(mesh: DevMesh, how: str) -> None:
    server = mesh.add(f"host-{how}")
    leaver = mesh.add(f"leaver-{how}", upstreams=[server.service], app_port=free_port())
    await in_thread(mesh.registry.intend, leaver.service, server.service, "allow")
    await in_thread(mesh.wait, server, leaver)
    async with connect(leaver.to(server.service)) as client:
        wish = Wish(id=new_id(), hang=True)
        call = client.start("server_stream", [b"m"], metadata=(wish.as_metadata(),))
        await until(lambda: client.seen(wish.id), "the stream is open")
        if how == "revoked":
            await mesh.revoke(leaver)
        else:
            await in_thread(mesh.registry.deregister, leaver.id)
        with pytest.raises(grpc.aio.AioRpcError):
            await client.replies("server_stream", call)
    assert await in_thread(leaver.running.wait, 60) != 0, leaver.running.said()
    mesh.processes.forget(leaver.running)
    assert leaver.credential.secret not in leaver.running.said()


@pytest.mark.invariant("caller")
async def test_sidecar_replaces_forged_xfcc_header(mesh: DevMesh, pair: Pair) -> None:
    forged = "By=spiffe://evil;URI=spiffe://evil/ns/default/dc/dc1/svc/root"
    async with connect(pair.target) as client:
        wish = Wish(id=new_id())
        metadata = (wish.as_metadata(), ("x-forwarded-client-cert", forged))
        await client.replies("unary", client.start("unary", [b"m"], metadata=metadata))
        record = await client.ended_as(wish.id, "done")
    values = [value for key, value in record["metadata"] if key == "x-forwarded-client-cert"]
    assert len(values) == 1 and "evil" not in values[0]
    assert f"URI=spiffe://{pair.client.credential.trust_domain}/ns/default/dc/dc1/svc/client" in values[0]


@pytest.mark.invariant("expiry")
async def test_tls_session_is_never_resumed(mesh: DevMesh, pair: Pair, tmp_path: Path) -> None:
    chain, key = await in_thread(mesh.registry.leaf, "client")
    context = client_context(tmp_path, chain.encode(), key.encode())
    async with raw_connection(pair.server.public_port, context) as client:
        answer = await client.answer(client.request("/matrix.v1.Matrix/Name", body=b""))
        assert answer.get("grpc-status") == "0"
        session = client.tls.session
        assert session is None or not session.has_ticket


def strange_context(mesh: DevMesh, kind: str, folder: Path) -> ssl.SSLContext | None:
    """A client context for each way of not belonging."""
    if kind == "plaintext":
        return None
    if kind == "no certificate":
        return client_context(folder)
    if kind == "expired":
        return own_ca_context(mesh, folder, begun_ago=timedelta(seconds=30), ttl=timedelta(seconds=10))
    trust_domain = mesh.trust_domain if kind == "another CA for our name" else "elsewhere.example"
    leaf = Domain(trust_domain, datetime.now(UTC)).leaf("client")
    return client_context(folder, leaf.chain_pem, leaf.key_pem)


async def ca_key(mesh: DevMesh, copy: Path) -> ec.EllipticCurvePrivateKey:
    """As a thief of both the log and the operator's key would have it."""
    shutil.copytree(mesh.folder / "data", copy)
    keyring = operator_key.read_file(copy / "keys" / "operator.key")
    async with running_registry(data_dir=copy, node_name="") as client:
        return SigningKey(keyring).decrypt(client.registry.log.view())


def own_ca_context(mesh: DevMesh, folder: Path, begun_ago: timedelta, ttl: timedelta) -> ssl.SSLContext:
    """A leaf of `client`, signed by the mesh's own CA key, with other dates than it would give."""
    key = ec.generate_private_key(ec.SECP256R1())
    issued = issue_leaf_for_key(
        x509.load_pem_x509_certificate(mesh.registry.roots_pem().encode()),
        asyncio.run(ca_key(mesh, folder / "stolen")),
        key.public_key(),
        SpiffeId(mesh.trust_domain, "dc1", "client"),
        serial=4711,
        now=datetime.now(UTC) - begun_ago,
        ttl=ttl,
    )
    return client_context(folder, chain_to_pem([issued.leaf_der]), private_pem(key))


@pytest.mark.invariant("trust-domain")
@pytest.mark.parametrize(
    "kind", ["plaintext", "no certificate", "another trust domain", "another CA for our name", "expired"]
)
async def test_untrusted_peer_never_reaches_app(
    mesh: DevMesh, vault: Member, kind: str, tmp_path: Path
) -> None:
    context = await in_thread(strange_context, mesh, kind, tmp_path)
    async with tripwire(vault.app_port) as wire:
        with pytest.raises(Refused):
            async with raw_connection(vault.public_port, context) as client:
                client.request("/vault/Open", body=b"stranger")
                await client.until_closed()
        assert wire.connections == 0


@pytest.mark.invariant("trust-domain")
@pytest.mark.parametrize("leaf", ["of the API", "of the CA's key"])
async def test_authorized_peer_reaches_app(mesh: DevMesh, vault: Member, leaf: str, tmp_path: Path) -> None:
    """The tripwire of the test above would have been touched."""
    if leaf == "of the API":
        chain, key = await in_thread(mesh.registry.leaf, "client")
        context = client_context(tmp_path, chain.encode(), key.encode())
    else:
        hour = timedelta(hours=1)
        context = await in_thread(own_ca_context, mesh, tmp_path, timedelta(seconds=30), hour)
    async with tripwire(vault.app_port) as wire, raw_connection(vault.public_port, context) as client:
        client.request("/vault/Open", body=b"a friend")
        await until(lambda: wire.connections, "the application is reached")


@pytest.mark.invariant("trust-domain")
async def test_a_denied_service_is_refused_before_any_byte_reaches_the_app(
    mesh: DevMesh, vault: Member, tmp_path: Path
) -> None:
    chain, key = await in_thread(mesh.registry.leaf, "matrix")  # sound, but no intention allows it
    context = client_context(tmp_path, chain.encode(), key.encode())
    async with tripwire(vault.app_port) as wire:
        with contextlib.suppress(Refused):
            async with raw_connection(vault.public_port, context) as client:
                answer = await client.answer(client.request("/vault/Open", body=b"denied"))
                assert answer.get("grpc-status") in ("7", None)
        assert wire.connections == 0
