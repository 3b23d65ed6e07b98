"""The access matrix at a server that has missed the deletion of a token and of a credential.

A paused follower learns of it when it asks the leader. A follower that is cut off never does.
`tests/e2e/cluster/test_revocation.py` tries a few of these requests on real processes.
"""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import patch

import grpc
import pytest

from registry.errors import NotReady
from registry.identity import admission
from tests.registry.access.asking import answer
from tests.registry.access.grpc_requests import MESH, REGISTRATION, REQUESTS, TOKEN_KEY, credential
from tests.registry.access.populated_registry import PopulatedRegistry, filled
from tests.registry.access.requests import OPEN, Ask, get, requests
from tests.support.control_plane.grpc_calls import Code, call
from tests.support.control_plane.mesh_streams import proxy_hello
from tests.support.control_plane.registry import mesh

DIAGNOSTICS = (
    *("/v1/agent/checks", "/v1/agent/health/", "/v1/agent/host", "/v1/agent/members", "/v1/agent/metrics"),
    *("/v1/agent/monitor", "/v1/agent/self", "/v1/agent/service/amber-here", "/v1/agent/services"),
    *("/v1/agent/version", "/v1/mesh/proxies", "/v1/mesh/scrape-targets", "/v1/ui-session"),
    *("/v1/internal/ui/metrics-proxy/", "/v1/internal/acl/authorize", "/v1/acl/templated-policy/preview/"),
    "/v1/agent/condition",
)
"""What SECURITY.md says that a server shows by its last rights. DNS does so at any time."""

DNS = "/v1/internal/dns"
SECRET = "secret-of-the-fired"


class Follower:
    def __init__(self, world: PopulatedRegistry) -> None:
        self.world, self.log = world, world.client.registry.log
        self.is_cut_off = False

    async def miss_a_deletion(self) -> None:
        world = self.world
        wish = {"SecretID": SECRET, "Policies": [{"Name": "global-management"}]}
        accessor = (await world.write("PUT", "/v1/acl/token", wish))["AccessorID"]
        world.secrets["fired"] = SECRET
        self.credential = await credential(world.client, "amber")
        self.old = world.state
        await world.write("DELETE", f"/v1/acl/token/{accessor}")
        await credential(world.client, "amber")
        self.new = world.state

    async def read_index(self, *, consistent: bool = False) -> int:
        if self.is_cut_off:
            raise NotReady("there is no leader now")
        self.world.put_back(self.new)
        return self.world.state.index

    def fall_behind(self) -> int:
        """Returns the index, which any write would move."""
        self.world.put_back(self.old)
        return self.world.state.index


@asynccontextmanager
async def behind(directory, *, is_cut_off: bool) -> AsyncIterator[Follower]:
    async with filled(directory, default_allow=False) as world:
        follower = Follower(world)
        await follower.miss_a_deletion()
        follower.is_cut_off = is_cut_off
        # Its real log still has a leader, so in a long test it would take itself for slow, not for cut off.
        never_behind = patch.object(admission, "BEHIND_S", math.inf)
        with patch.object(follower.log, "read_index", follower.read_index), never_behind:
            yield follower


def guarded(world: PopulatedRegistry) -> list[Ask]:
    """A request for each route that needs a token, without `?stale`."""
    asks = requests(world.ids, "amber")
    return [it for it in asks if it.needs != OPEN and "stale" not in it.path and not it.path.startswith(DNS)]


def stale(ask: Ask) -> Ask:
    return replace(ask, path=ask.path + ("&stale" if "?" in ask.path else "?stale"))


@pytest.mark.invariant("rights")
@pytest.mark.system
async def test_a_paused_follower_refuses_a_deleted_token_on_every_route(tmp_path):
    async with behind(tmp_path, is_cut_off=False) as follower:
        world, faults = follower.world, []
        asks = guarded(world)
        for ask in (
            *asks,
            *(stale(it) for it in asks if it.method in ("PUT", "DELETE") or "/acl/" in it.path),
        ):
            index = follower.fall_behind()
            heard = await answer(world, "fired", ask)
            if not heard.is_refusal or world.state.index != index:
                faults.append(f"{ask.method} {ask.path}: {heard.status}")
    assert faults == []


@pytest.mark.invariant("rights")
async def test_partitioned_follower_accepts_deleted_token_only_for_diagnostics(tmp_path):
    async with behind(tmp_path, is_cut_off=True) as follower:
        world, faults = follower.world, []
        index = follower.fall_behind()
        for ask in guarded(world):
            heard = await answer(world, "fired", ask)
            is_refused = heard.is_refusal or heard.body.startswith(b"No cluster leader")
            if not is_refused and not ask.path.startswith(DIAGNOSTICS):
                faults.append(f"{ask.method} {ask.path}: {heard.status}")
        assert (faults, world.state.index) == ([], index)


@pytest.mark.system
async def test_stale_reads_at_partitioned_follower_leak_no_secret(tmp_path):
    async with behind(tmp_path, is_cut_off=True) as follower:
        world = follower.world
        index = follower.fall_behind()
        secrets = [it for it in world.secrets.values() if it not in ("", SECRET)]
        for ask in map(stale, guarded(world)):
            heard = await answer(world, "fired", ask)
            text = heard.body.decode("latin-1")
            assert not [it for it in (*secrets, "secret-amber-token", "PRIVATE KEY") if it in text], ask.path
            if (
                ask.path.startswith(("/v1/mesh/tap", "/v1/agent/leave", "/v1/agent/token"))
                or ask.whole == "acl:write"
            ):
                assert (heard.status, "--management-token-file" in text) == (500, True), ask.path
        assert world.state.index == index
        assert b'"<hidden>"' in (await answer(world, "fired", get("/v1/acl/tokens?stale"))).body
        assert (await answer(world, "fired", get("/v1/kv/amber-key/one?stale"))).status == 200


async def test_management_token_works_on_partitioned_server(tmp_path):
    async with behind(tmp_path, is_cut_off=True) as follower:
        read_only = [{"KV": {"Verb": "get", "Key": "amber-key/one"}}]
        for ask in (
            get("/v1/snapshot?stale"),
            get("/v1/operator/raft/configuration?stale"),
            get("/v1/acl/policies?max_stale=1h"),
            get("/v1/agent/metrics"),
            Ask("PUT", "/v1/txn?stale", body=read_only),
            Ask("PUT", "/v1/agent/token/default", body={"Token": "anything"}),
            Ask("PUT", "/v1/agent/reload"),
            Ask("PUT", "/v1/agent/leave"),
        ):
            assert (await answer(follower.world, "management", ask)).status == 200, ask.path


@pytest.mark.parametrize(
    ("is_cut_off", "codes"),
    [(False, (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)), (True, (Code.UNAVAILABLE,))],
    ids=["paused", "cut-off"],
)
async def test_every_grpc_method_rejects_deleted_token_or_credential(tmp_path, is_cut_off, codes):
    async with behind(tmp_path, is_cut_off=is_cut_off) as follower, follower.world.client.channel() as line:
        for path, (_, request) in REQUESTS.items():
            index = follower.fall_behind()
            told = await call(
                line, path, request("amber"), (TOKEN_KEY, SECRET), follower.credential.metadata()
            )
            if path.startswith((MESH, REGISTRATION)):  # the others take neither
                assert told.code in codes, path
            assert follower.world.state.index == index, path


async def test_partitioned_follower_ends_sidecar_streams_with_unavailable(tmp_path, monkeypatch):
    monkeypatch.setattr(admission, "WATCH_EVERY_S", 0.01)
    async with behind(tmp_path, is_cut_off=False) as follower, follower.world.client.channel() as line:
        follower.new = follower.old
        stream = mesh(line).Subscribe(metadata=[follower.credential.metadata()], timeout=20)
        await stream.write(proxy_hello())
        assert (await stream.read()).upserts
        follower.is_cut_off = True
        silent = follower.log.status()._replace(last_contact_s=60.0)
        with patch.object(follower.log, "status", lambda: silent):
            assert await stream.code() is grpc.StatusCode.UNAVAILABLE
