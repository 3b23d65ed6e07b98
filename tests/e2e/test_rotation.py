"""A new root under load: two sidecars carry traffic through the whole rotation, and no call fails."""

import contextlib
import json
import socket
import ssl
import urllib.request
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from tests.e2e.load import Load, calling
from tests.support.processes import free_port
from tests.support.real_processes.dev_mesh import HOST, DevMesh, Member, in_thread
from tests.support.waiting import eventually, until

LEAF_TTL = "40s"  # a sidecar always has half of it left, which outlasts a restart of the registry
RETIRE_S = 150.0  # a leaf's life, skew of 60 s, and a busy machine


@contextlib.asynccontextmanager
async def loaded(folder: Path) -> AsyncIterator[tuple[DevMesh, list[Member], Load]]:
    """A mesh of two services, one of which calls the other without pause."""
    mesh = await in_thread(DevMesh, folder, "--leaf-ttl", LEAF_TTL, "--data-dir", str(folder / "data"))
    try:
        server = await in_thread(mesh.add, "orders")
        client = await in_thread(lambda: mesh.add("web", upstreams=["orders"], app_port=free_port()))
        await in_thread(mesh.registry.intend, "web", "orders", "allow")
        await in_thread(mesh.wait, server, client)
        async with calling(client.to("orders"), callers=4) as load:
            await load.served_by({server.id})
            yield mesh, [server, client], load
    finally:
        unclean = await in_thread(mesh.close)
    assert unclean == []


async def weft(mesh: DevMesh, *arguments: str) -> str:
    """What a command says. It must end with 0."""
    child = mesh.processes.start_weft("command", *arguments, "--http-addr", mesh.registry.http)
    await until(lambda: child.exit_code is not None, f"weft {arguments} ends")
    assert child.exit_code == 0, child.said()
    mesh.processes.forget(child)
    return child.said()


def roots_now(mesh: DevMesh) -> list[dict[str, Any]]:
    with urllib.request.urlopen(f"http://{mesh.registry.http}/v1/connect/ca/roots", timeout=60) as answer:
        found: list[dict[str, Any]] = json.loads(answer.read())["Roots"]
        return found


async def roots(mesh: DevMesh) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = await in_thread(roots_now, mesh)
    return found


def wait_for_one_root(mesh: DevMesh) -> None:
    eventually(lambda: len(roots_now(mesh)) == 1, "the old root retires", RETIRE_S)


def signer_of(member: Member) -> str:
    """Whose key signed the certificate that the sidecar shows now."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    with (
        socket.create_connection((HOST, member.public_port), timeout=60) as raw,
        context.wrap_socket(raw) as shown,
    ):
        leaf = x509.load_der_x509_certificate(shown.getpeercert(binary_form=True) or b"")
    names = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    return (names.key_identifier or b"").hex(":")


async def renewed(members: list[Member], key_id: str) -> None:
    """Until every sidecar shows a leaf of the root with this key."""
    await in_thread(
        eventually, lambda: {signer_of(member) for member in members} == {key_id}, "leaves of the new root"
    )


@pytest.mark.invariant("rotation")
async def test_root_rotation_renews_sidecar_leaves_without_failed_calls(tmp_path: Path) -> None:
    async with loaded(tmp_path) as (mesh, members, load):
        (before,) = await roots(mesh)
        assert "The old root" in await weft(mesh, "ca", "rotate")
        both = await roots(mesh)
        assert {row["Active"] for row in both if row["ID"] == before["ID"]} == {False}
        (active,) = [row for row in both if row["Active"]]
        assert len(both) == 2
        assert len(active["IntermediateCerts"]) == 1
        await renewed(members, active["SigningKeyID"])
        await load.served_by({members[0].id})
        assert load.failed == [], load.summary()


@pytest.mark.invariant("rotation")
@pytest.mark.long
async def test_root_rotation_completes_after_registry_crash(tmp_path: Path) -> None:
    async with loaded(tmp_path) as (mesh, members, load):
        (before,) = await roots(mesh)
        await weft(mesh, "ca", "rotate")
        mesh.kill(mesh.dev)
        await in_thread(mesh.start_registry)
        (active,) = [row for row in await roots(mesh) if row["Active"]]
        assert active["ID"] != before["ID"]
        await renewed(members, active["SigningKeyID"])
        await in_thread(wait_for_one_root, mesh)
        assert [row["ID"] for row in await roots(mesh)] == [active["ID"]]
        await renewed(members, active["SigningKeyID"])
        await load.served_by({members[0].id})
        print(f"{len(load.outcomes)} calls through a whole rotation, {len(load.failed)} failed")
        assert load.failed == [], load.summary()
