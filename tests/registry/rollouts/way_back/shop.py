"""A shop whose service `orders` has two versions."""

from tests.support.control_plane.changes import entry
from weft.protocol.check_outputs import with_absence

GOOD = {200: 20}
SOME_BAD = {200: 14, 500: 6}
BAD = {500: 20}
SUBSETS = {version: {"Filter": f"Service.Meta.version == {version}"} for version in ("v1", "v2", "v3")}
INSTANCES = {"v1": "orders-2", "v2": "orders-1"}


def resolver(version, **fields):
    return entry("resolver", Subsets=SUBSETS, DefaultSubset=version) | fields


async def stop(shop, version, enable="true"):
    await shop.told("PUT", f"/v1/agent/service/maintenance/{INSTANCES[version]}?enable={enable}")


async def lose_agent(shop, version):
    """Gives the instance a check that is critical only because its agent is away."""
    output = with_absence("TTL expired", is_agent_away=True)
    check = {"Name": "ttl", "Type": "ttl", "Status": "critical", "Output": output}
    body = {"Node": "n1", "SkipNodeUpdate": True, "Check": check | {"ServiceID": INSTANCES[version]}}
    await shop.told("PUT", "/v1/catalog/register", body)


def alleged(shop):
    """The only caller cannot connect, which the called side cannot confirm."""
    shop.sent({503: 20}, connect_failed=20)
