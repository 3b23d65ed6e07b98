"""Restarts, restores and clones of a peered cluster."""

import asyncio
import base64
import os
import shutil
from contextlib import suppress

import pytest

from ca.operator_key import generate_file
from registry.catalog.tables.peer_links import DELETED_LINKS, PEER_LINKS
from registry.peering.session import Session
from tests.support.control_plane.peering import (
    Cable,
    accept,
    active,
    export,
    imported,
    imports,
    invite,
    join,
    shown,
)
from tests.support.control_plane.registry import running_registry
from tests.support.refusals import id_in
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def key_file(monkeypatch, tmp_path):
    """All registries of a test have one operator key."""
    generate_file(tmp_path / "ca.key")
    monkeypatch.setenv("WEFT_CA_KEY_FILE", str(tmp_path / "ca.key"))
    return tmp_path / "ca.key"


async def save(client):
    return (await client.call("GET", "/v1/snapshot"))[2]


def link(client, peer):
    return client.registry.log.view()[PEER_LINKS].get((peer,))


async def reconnect(cable, west):
    before = link(west, "east").confirmed
    cable.plug(west)
    await until(lambda: link(west, "east").confirmed > before)


@pytest.mark.invariant("restore")
@pytest.mark.parametrize("side", ["east", "west"])
async def test_in_place_restore_starts_new_peering_epoch_and_resyncs(east, west, side):
    ours, theirs, name = (east, west, "west") if side == "east" else (west, east, "east")
    async with Cable(west) as cable:
        await join(east, west, ServerExternalAddresses=[cable.address])
        await export(ours, name, "old")
        archive, epoch = await save(ours), link(ours, name).epoch
        await reconnect(cable, west)
        for owner, peer, importer, called in ((ours, name, theirs, side), (theirs, side, ours, name)):
            await export(owner, peer, "new")
            await imported(importer, called, "new")
        accept = id_in((await ours.call("PUT", "/v1/snapshot", archive))[-1])
        await ours.put(f"/v1/snapshot?accept={accept}", archive)
        assert list(imports(ours, name)) == ["new"]
        await until(lambda: list(imports(theirs, side)) == ["old"])
        assert epoch != link(ours, name).epoch == link(theirs, side).peer_epoch


@pytest.mark.invariant("restore")
async def test_restore_does_not_revive_used_peering_token_or_deleted_peering(east, west):
    token = await invite(west)
    invited = await save(west)
    await accept(east, token)
    await active(west, "east")
    joined = await save(west)
    await west.put("/v1/snapshot", invited)
    async with running_registry() as other:
        assert "was used already" in (await accept(other, token))[1]
        await other.put("/v1/snapshot", invited)
        assert not link(other, "east").token_digest
    await west.call("DELETE", "/v1/peering/east")
    await west.put("/v1/snapshot", joined)
    assert await west.get("/v1/peerings") == []


@pytest.mark.invariant("restore")
async def test_clone_is_refused_while_original_is_connected(east, west):
    await join(east, west)
    async with running_registry() as clone:
        await clone.put("/v1/snapshot", await save(east))
        await shown(clone, "west", "FAILING", "refused as a copy: the original is connected")
        await clone.call("DELETE", "/v1/peering/west")
        assert not clone.registry.log.view()[DELETED_LINKS]
    assert (await shown(west, "east", "ACTIVE"))["Link"]["Connections"] == 1


@pytest.mark.invariant("restore")
@pytest.mark.parametrize("is_current", [True, False])
async def test_dialer_restored_from_stale_snapshot_needs_new_peering_token(west, is_current):
    async with Cable(west) as cable:
        async with running_registry() as east:
            await join(east, west, ServerExternalAddresses=[cable.address])
            archive = await save(east)
            if not is_current:
                await reconnect(cable, west)
        async with running_registry() as rebuilt:
            await rebuilt.put("/v1/snapshot", archive)
            if not is_current:
                await shown(rebuilt, "west", "FAILING", "refused as a copy: it knows 1 of")
                await shown(west, "east", "FAILING", "refused as a copy")
                await join(rebuilt, west)
            await export(rebuilt, "west", "web")
            await imported(west, "east", "web")


async def test_clone_rejection_error_is_not_overwritten_when_old_stream_closes(west, monkeypatch):
    run, refused, lingering = Session.run, asyncio.Event(), set()

    async def run_and_linger(session, first=None):
        try:
            await run(session, first)
        finally:
            if first:  # the inviter's side
                lingering.add(session)
                while not refused.is_set():
                    with suppress(asyncio.CancelledError):
                        await refused.wait()
                lingering.remove(session)

    monkeypatch.setattr(Session, "run", run_and_linger)
    try:
        async with Cable(west) as cable:
            async with running_registry() as east:
                await join(east, west, ServerExternalAddresses=[cable.address])
                archive = await save(east)
                await reconnect(cable, west)
            async with running_registry() as copy:
                await copy.put("/v1/snapshot", archive)
                await shown(copy, "west", "FAILING", "refused as a copy")
    finally:
        refused.set()
    await until(lambda: not lingering)
    assert "refused as a copy" in (await west.get("/v1/peering/east"))["Link"]["LastError"]


@pytest.mark.invariant("restore")
async def test_acceptor_started_from_stale_disk_is_refused(east, tmp_path):
    async with Cable(None) as cable:
        async with running_registry(data_dir=tmp_path / "real") as west:
            cable.plug(west)
            await join(east, west, ServerExternalAddresses=[cable.address])
        shutil.copytree(tmp_path / "real", tmp_path / "copy")
        async with running_registry(data_dir=tmp_path / "real") as west:
            await reconnect(cable, west)
        async with running_registry(data_dir=tmp_path / "copy") as copy:
            cable.plug(copy)
            await shown(copy, "east", "FAILING", "inviting cluster is refused as a copy")
            await shown(east, "west", "FAILING", "inviting cluster is refused as a copy")
            await join(east, copy)


async def test_peering_secret_survives_operator_key_rotation(west, tmp_path, key_file):
    old, new = key_file.read_text(), base64.b64encode(os.urandom(32)).decode()
    async with running_registry(data_dir=tmp_path / "east") as east:
        await join(east, west)
        sealed_by = link(east, "west").secret.sealed_by
    key_file.write_text(f"{new}\n{old}")
    async with running_registry(data_dir=tmp_path / "east") as east:
        await until(lambda: link(east, "west").secret.sealed_by != sealed_by)
        await east.registry.rotation.step()
    key_file.write_text(new)
    await export(west, "east", "orders")
    async with running_registry(data_dir=tmp_path / "east") as east:
        await imported(east, "west", "orders")
