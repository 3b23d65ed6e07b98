"""What an agent does when its own token, or one in its cache, is taken away."""

import pytest

from registry.agent.join.keepalive import TOKEN_DELETED
from registry.catalog.cross_table import liveness
from registry.catalog.tables.members import MEMBERS
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("site", ["agent"], indirect=True)


async def test_agent_whose_token_is_deleted_loses_its_lease_until_it_joins_again(site):
    def has_lease():
        return any(lease.node == "vm1" for lease in site.server.client.registry._agents_port.leases)

    path = f"/v1/acl/token/{site.state[MEMBERS].get(('vm1',)).accessor_id}"
    status, text = await site.server.call("DELETE", f"{path}?effect")
    assert status == 409 and "stops all updates from the agent of vm1" in text
    for used in await site.server.told("GET", "/v1/join-tokens"):  # while it is valid, the agent heals itself
        await site.server.told("DELETE", f"/v1/join-token/{used['ID']}")
    await site.server.told("DELETE", path)
    await until(lambda: site.machine.client.registry.member.keepalive.failure == TOKEN_DELETED)
    await until(lambda: not has_lease())
    invited = await site.server.told("PUT", "/v1/join-token", {"Node": "vm1"})
    await site.start_agent(join_token=invited["Token"])
    await until(has_lease)
    await site.machine.told("PUT", "/v1/agent/service/register", {"Name": "web"})
    await site.sync()
    assert site.instances() == {"web"}


async def test_confirmation_means_that_the_cache_has_dropped_the_token(site):
    token = await site.person()
    await site.machine.told("GET", "/v1/agent/services", token=token["SecretID"])
    cache = site.machine.client.registry._callers
    assert token["AccessorID"] in cache.cached_names()
    deleted = await site.server.told("DELETE", f"/v1/acl/token/{token['AccessorID']}?effect")
    (query,) = deleted["Effect"]["Confirm"]
    assert not (await site.server.told("GET", f"/v1/mesh/enforcement?{query}"))["Unconfirmed"]
    assert token["AccessorID"] not in cache.cached_names()


@pytest.mark.parametrize(("has_stopped", "has_instance"), [(True, False), (True, True), (False, False)])
async def test_member_is_shut_down_only_after_an_orderly_stop_without_instances(
    site, has_stopped, has_instance
):
    if has_instance:
        await site.machine.told("PUT", "/v1/agent/service/register", {"Name": "web"})
    await site.sync()
    await site.agents.aclose()
    report = liveness.silent_report(site.state[MEMBERS].get(("vm1",)), has_stopped=has_stopped)
    await site.server.client.registry._writer.propose(lambda stamp: liveness.report_agents(stamp, [report]))
    tags = (await site.server.told("GET", "/v1/agent/members"))[-1]["Tags"]
    assert ("shut_down" in tags) == (has_stopped and not has_instance)
