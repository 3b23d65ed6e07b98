"""The access matrix: every route, asked by every kind of token for what it may touch and what it may not.

`world` is the registry that is asked, `requests` what it is asked, `rights` what tokens may do, `judge` the
comparison of all three.
"""

from collections import defaultdict
from itertools import product
from pathlib import Path

import pytest

from registry.api.route_table import RouteTable
from registry.api.routes import ROUTES
from tests.registry.access.asking import answer
from tests.registry.access.judge import Judge
from tests.registry.access.populated_registry import GONE, TOKENS, PopulatedRegistry, filled
from tests.registry.access.requests import requests


def test_access_matrix_covers_every_route() -> None:
    table = RouteTable(ROUTES)
    asked = [
        table.route(ask.method, ask.path.partition("?")[0])[0] for ask in requests(defaultdict(str), "amber")
    ]
    forgotten = [f"{route.method} {route.path}" for route in ROUTES if route not in asked]
    assert not forgotten, "give each a request in tests/registry/access/requests.py"


@pytest.mark.parametrize(
    "default_allow", [False, pytest.param(True, marks=pytest.mark.long)], ids=["deny", "allow"]
)
@pytest.mark.system
async def test_every_route_enforces_token_permissions(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], default_allow: bool
) -> None:
    async with filled(tmp_path, default_allow=default_allow) as world:
        judge, count = Judge(world), 0
        asked = list(requests(world.ids, "amber", "cobalt"))
        gone = product(requests(world.ids, "amber"), GONE)
        for ask, token in (*product(asked, TOKENS), *gone):
            before = world.state
            heard = await answer(world, token, ask)
            judge.judge(token, ask, heard, before, world.state)
            count += 1
            if world.state is not before:
                world.put_back(before)
    noted = f"{world.audit.read_text()} {capsys.readouterr()}"  # the audit log, and the server's own
    assert not [name for name, secret in world.secrets.items() if secret and secret in noted]
    with capsys.disabled():
        print(f"\n{len(ROUTES)} routes, {len(TOKENS) + len(GONE)} tokens: {count} requests")
    assert not judge.verdict, judge.verdict


@pytest.mark.parametrize(
    "default_allow", [False, pytest.param(True, marks=pytest.mark.long)], ids=["deny", "allow"]
)
@pytest.mark.system
async def test_data_hidden_by_acls_does_not_influence_responses(tmp_path: Path, default_allow: bool) -> None:
    """Not by a count, an order or a status either."""
    async with filled(tmp_path, default_allow=default_allow) as world:
        judge = Judge(world)
        strangers = [token for token in TOKENS if judge.knows_nothing_of("cobalt", token)]
        assert strangers
        asked = [
            (token, ask)
            for ask in requests(world.ids, "amber", "cobalt")
            for token in strangers
            if not ask.writes and not judge.may(token, ask.whole)
        ]
        before = [await answer(world, token, ask) for token, ask in asked]
        await change_cobalt(world)
        for (token, ask), heard in zip(asked, before, strict=True):
            judge.compare(token, ask, heard, await answer(world, token, ask))
    assert not judge.verdict, judge.verdict


async def change_cobalt(world: PopulatedRegistry) -> None:
    """All that can go does, its node is elsewhere and sick, and what is measured of it is more."""
    for ask in requests(world.ids, "cobalt"):
        if ask.takes_away("cobalt"):
            await answer(world, "management", ask)
    node = {"Node": "cobalt-node"}
    await world.write("PUT", "/v1/coordinate/update", node | {"Coord": {"Vec": [0] * 8}})
    sick = {"SkipNodeUpdate": True, "Check": {"Name": "sick", "Status": "critical"}}
    await world.write("PUT", "/v1/catalog/register", node | sick)
    world.measure("cobalt-svc", "jade-svc", 700)
