"""An agent says once that a server is too old."""

from contextlib import suppress

import pytest
from structlog.testing import capture_logs

from registry.agent.join.errors import ServerTooOld
from registry.agent.join.lookup import Endpoint, look_up_cluster
from registry.agent.sync.cluster_guard import ClusterGuard
from tests.support.control_plane.registry import running_registry
from weft import __version__
from weft.kernel.outgoing.sessions import open_session
from weft.protocol.releases import PREVIOUS_RELEASE, too_old

CLUSTER = "/v1/join/cluster"


@pytest.mark.parametrize(
    ("routes", "errors"),
    [
        ({}, [too_old("server s1")]),
        ({CLUSTER: "{}"}, [too_old("server s1")]),
        ({CLUSTER: '{"version": "0.4.0"}'}, [too_old("server s1", "0.4.0")]),
        ({CLUSTER: f'{{"version": "{PREVIOUS_RELEASE}"}}'}, []),
    ],
)
async def test_too_old_server_is_logged_once(monkeypatch, routes, errors):
    async def answer(_endpoint, _session, _method, path, _within_s):
        return (200, routes[path]) if path in routes else (404, "")

    monkeypatch.setattr(Endpoint, "call", answer)
    guard = ClusterGuard(str, print, float)
    with capture_logs() as logs:
        for _ in range(2):
            with suppress(ServerTooOld):
                await guard.check(None, Endpoint("s1"))
    assert [row["error"] for row in logs] == errors


async def test_server_names_its_version():
    async with running_registry() as client, open_session() as session:
        endpoint = Endpoint(f"http://{client.registry.http}")
        assert (await look_up_cluster(session, endpoint)).version == __version__
