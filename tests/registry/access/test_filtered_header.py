"""A list that hides rows says so, to whom it may (Consul's X-Consul-Results-Filtered-By-ACLs)."""

from pathlib import Path

import pytest

from tests.registry.access.judge import Heard
from tests.registry.access.populated_registry import PopulatedRegistry, filled
from tests.registry.access.requests import Ask, requests

FILTERED = "X-Consul-Results-Filtered-By-ACLs"
SILENT = (
    "/v1/catalog/connect/",
    "/v1/health/connect/",
    "/v1/internal/dns",
    "/v1/acl/token/self",
    "/v1/ui-session",
)
"""Who may not read a service is not told whether it is in the mesh (Consul's rule); DNS has no such header;
each token is itself."""


@pytest.mark.system
async def test_acl_filtered_lists_set_results_filtered_header(tmp_path: Path) -> None:
    async with filled(tmp_path, default_allow=False) as world:
        wrong, sifted = [], 0
        for ask in requests(world.ids, "amber"):
            if ask.writes:
                continue
            whole, less, least = [
                await _heard(world, name, ask) for name in ("management", "nothing", "anonymous")
            ]
            if less.is_refusal or ask.path.startswith(SILENT):
                continue
            hides = less.stable != whole.stable
            sifted += hides
            told = [FILTERED in it.headers for it in (whole, less, least)]
            if told != [False, hides, False]:
                wrong.append((ask.path, hides, told))
        assert not wrong
        assert sifted > 20


async def _heard(world: PopulatedRegistry, token: str, ask: Ask) -> Heard:
    secret = world.secrets[token]
    headers = {"X_Consul_Token": secret} if secret else {}
    return Heard(*await world.client.call(ask.method, ask.path, ask.body, **headers))
