"""The access matrix asks whether one team's write changes what another team's services may do, or stops them.

Jade and cobalt call amber. So amber's writes may change their routes to amber, and nothing else.
"""

from dataclasses import replace

import orjson
import pytest

from registry.catalog.servers import server_rows
from registry.catalog.tables.credentials import CREDENTIALS
from registry.mesh.compile import Settings
from sidecar.policy.compile import compile_snapshot
from tests.registry.access.asking import answer
from tests.registry.access.grpc_requests import REGISTRATION, REQUESTS, TOKEN_KEY, credential
from tests.registry.access.populated_registry import HOME, filled
from tests.registry.access.requests import Ask, requests
from tests.registry.access.servers_rows import DELETIONS, WRITES
from tests.support.control_plane.catalog import compile_proxy
from tests.support.control_plane.grpc_calls import call
from tests.support.control_plane.odd_entries import HARMLESS, UNUSABLE

TEAMS = ("identity of a service", "owns amber")
OTHERS = ("dc1/jade-node/jade-svc", "dc1/cobalt-node/cobalt-svc", f"dc1/{HOME}/cobalt-here")


def odd_writes() -> list[Ask]:
    """Entries that once made every caller deaf, and writes of the servers' rows."""
    entries = [*(body for body, _ in HARMLESS.values()), *UNUSABLE.values()]
    asks = [Ask("PUT", "/v1/config", body=it | {"Name": "amber-svc"}) for it in entries]
    asks += [Ask("PUT", path, body=body) for path, body in (*WRITES, *DELETIONS)]
    for service_id in ("cobalt-here", "cobalt-svc"):  # a proxy that claims another team's instance
        proxy = {"DestinationServiceName": "amber-svc", "DestinationServiceID": service_id}
        row = {
            "ID": "a",
            "Service": "amber-svc-sidecar-proxy",
            "Kind": "connect-proxy",
            "Port": 1,
            "Proxy": proxy,
        }
        asks.append(Ask("PUT", "/v1/agent/service/register", body=row))
        asks.append(
            Ask(
                "PUT",
                "/v1/catalog/register",
                body={"Node": "cobalt-node", "SkipNodeUpdate": True, "Service": row},
            )
        )
    return [replace(it, body=_renamed(it.body)) for it in asks]


def _renamed(body):
    text = orjson.dumps(body).replace(b'"n1"', orjson.dumps(HOME)).replace(b'"vm1"', b'"amber-node"')
    return orjson.loads(text.replace(b'"orders"', b'"amber-svc"'))


def standing(state):
    """What the other teams' sidecars obey beside their routes, and what the servers know of themselves."""
    found = {"servers": server_rows(state)}
    for key in OTHERS:
        resources = compile_proxy(state, key, Settings(False))
        snapshot = compile_snapshot(resources, 1)
        guards = {
            name: it for name, it in resources.items() if name.startswith(("proxy", "intentions", "bundle/"))
        }
        found[key] = guards, snapshot.problems, sorted(snapshot.upstreams), state[CREDENTIALS].get((key,))
    return found


@pytest.mark.invariant("isolation")
@pytest.mark.system
async def test_team_writes_do_not_affect_other_teams_services(tmp_path):
    async with filled(tmp_path, default_allow=False) as world, world.client.channel() as line:
        await credential(world.client, "cobalt")
        await world.write("PUT", "/v1/mesh/canary/abort/amber-svc")
        for name in (
            "service-canary",
            "service-splitter",
            "service-resolver",
        ):  # in the way of the odd entries
            await world.write("DELETE", f"/v1/config/{name}/amber-svc")
        before, faults, taken = world.state, [], 0
        expected = standing(before)
        asks = [it for it in (*requests(world.ids, "amber", "cobalt"), *odd_writes()) if it.writes]
        methods = [(path, it("amber")) for path, (_, it) in REQUESTS.items() if path.startswith(REGISTRATION)]
        for team in TEAMS:
            for ask in (*asks, *methods):
                index = world.state.index
                if isinstance(ask, Ask):
                    await answer(world, team, ask)
                else:
                    await call(line, *ask, (TOKEN_KEY, world.secrets[team]))
                if world.state.index > index:
                    taken += 1
                    faults += [] if standing(world.state) == expected else [(team, ask)]
                world.put_back(before)
    assert taken > 80
    assert faults == []
