"""A peer that is older than the previous release is refused, whichever side dials."""

import asyncio

import pytest

from registry.peering import limits, links, session
from registry.peering.admission import check_version
from tests.support.control_plane.peering import accept, active, export, imports, invite, join, shown
from weft import __version__
from weft.pb.peering.v1.peering_pb2 import Versions
from weft.protocol.releases import PREVIOUS_RELEASE, too_old


def name_version(patch, version):
    patch.setattr(links, "supported_versions", lambda: Versions(weft=version))


def name_no_version(patch, peer):
    """The cluster that calls its peer `peer` behaves like 0.5.0."""

    def check(name, _version):
        if name != peer:
            check_version(name, "")

    patch.setattr(session, "check_version", check)


@pytest.mark.parametrize("old", ["east", "west"])
async def test_too_old_peer_fails_without_a_write_per_dial_and_recovers(east, west, monkeypatch, old):
    today, name = (west, "west") if old == "east" else (east, "east")
    older = east if today is west else west
    monkeypatch.setattr(limits, "REDIAL_REFUSED_S", 1.0)
    await today.register({"Name": "web"})
    await export(today, old, "web")
    with monkeypatch.context() as patch:
        name_no_version(patch, name)
        began = asyncio.get_running_loop().time()
        assert (await accept(east, await invite(west)))[0] == 200
        await shown(today, old, "FAILING", too_old(f"peer {old}"))
        await shown(older, name, "FAILING", too_old(f"peer {old}"))
        await asyncio.sleep(0.3)
        link = (await shown(today, old, "FAILING", too_old(f"peer {old}")))["Link"]
        pauses = (asyncio.get_running_loop().time() - began) / limits.REDIAL_REFUSED_S
        assert 1 <= link["Connections"] <= 1 + pauses
        assert not imports(older, name)
    await active(today, old)
    assert (await shown(today, old, "ACTIVE"))["Link"]["Version"] == __version__


@pytest.mark.parametrize("version", ["", "0.5.0"])
async def test_peer_that_names_an_older_version_or_none_is_refused(east, west, monkeypatch, version):
    name_version(monkeypatch, version)
    assert (await accept(east, await invite(west)))[0] == 200
    await shown(west, "east", "FAILING", too_old("peer east", version))


@pytest.mark.parametrize("version", [f"{PREVIOUS_RELEASE}.dev0", "7.0.0"])
async def test_previous_release_and_later_ones_are_admitted(east, west, monkeypatch, version):
    name_version(monkeypatch, version)
    await join(east, west)
    assert (await shown(east, "west", "ACTIVE"))["Link"]["Version"] == version
