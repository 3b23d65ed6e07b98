"""A shop whose service `orders` has two versions."""

from contextlib import contextmanager

from registry.catalog.tables.checks import update_check
from registry.catalog.tables.services import SERVICES
from tests.support.control_plane.changes import entry
from weft.kernel.codes import Code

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
    check = {"Name": "ttl", "Status": "passing", "ServiceID": INSTANCES[version]}
    await shop.told("PUT", "/v1/catalog/register", {"Node": "n1", "SkipNodeUpdate": True, "Check": check})
    await shop.registry._writer.propose(
        lambda stamp: update_check(stamp, "n1", "ttl", "critical", "TTL expired", Code.AGENT_AWAY)
    )


@contextmanager
def subscribed(shop, version):
    """Connects the instance's sidecar to the server, and yields its status."""
    (row,) = (row for row in shop.state[SERVICES].values() if row.id == f"{INSTANCES[version]}-sidecar-proxy")
    with shop.registry.proxies.track_subscription(row.instance_key, "orders", "") as status:
        yield status


def alleged(shop):
    """The only caller cannot connect, which the called side cannot confirm."""
    shop.sent({503: 20}, connect_failed=20)
