"""Watched changes as the clients see them. `make sim-changes` tries many more."""

from copy import deepcopy

import pytest

from registry.config_entries.kinds import KINDS
from tests.changes.folder import PORTS, working_folder
from tests.changes.trials import UNDONE_WITHIN_S
from tests.changes.working_mesh import DURING, STRICT, running_site
from tests.support.data_plane.ingress import certificate
from tests.support.plugins.tiers import long_except

pytestmark = pytest.mark.system


@pytest.fixture
async def site(virtual_clock):
    async with running_site() as running:
        yield running
    assert virtual_clock.is_virtual


def edited(site, kind, *path, **fields):
    """Changes the last entry of this kind."""
    folder = deepcopy(site.folder)
    part = [it for it in folder if it["Kind"] == kind][-1]
    for step in path:
        part = part[step]
    part |= fields
    return folder


def test_fixture_covers_every_config_entry_kind_except_canary():
    assert {it["Kind"] for it in working_folder(dict.fromkeys(PORTS, 1))} == KINDS.keys() - {"service-canary"}


OUTAGES = {
    "a certificate for another host": (["inline-certificate"], certificate("shop", "other.test")),
    "a required PROXY header": (["api-gateway"], {"ProxyProtocolFrom": ["127.0.0.1"]}),
    "a PROXY header for an application": (["service-defaults"], {"Name": "stock", "ProxyProtocol": "v2"}),
    "a wrong issuer": (["jwt-provider"], {"Issuer": "idp/"}),
    "a gateway's rate limit": (["service-rate-limits", "Limits", 0], {"RequestsPerSecond": 1}),
    "a redirect loop": (["http-route", "Rules", 1], {"Filters": {}}),
    "HTTP before a database": (["service-defaults"], {"Protocol": "http"}),
}
IN_CI = ("a certificate for another host", "a wrong issuer", "HTTP before a database")


@pytest.mark.parametrize("outage", long_except(OUTAGES, *IN_CI))
async def test_change_causing_outage_is_rolled_back_even_without_strict_mode(site, outage):
    path, fields = OUTAGES[outage]
    trial = await site.trial(edited(site, *path, **fields))
    assert (trial.harm, trial.outcome, trial.recovered) == ("most", "undone", True), trial
    assert trial.after_s <= UNDONE_WITHIN_S


@pytest.mark.parametrize("election", long_except(("", DURING), ""))
async def test_route_change_is_not_rolled_back_because_of_web_scanner_traffic(site, election):
    change = edited(site, "http-route", "Rules", 1, Services=[{"Name": "orders"}])
    trial = await site.trial(change, site.scan, election=election, **STRICT)
    assert (trial.harm, trial.outcome) == ("none", "unjudged"), trial


async def test_departed_client_does_not_roll_back_change(site):
    async def meanwhile():
        await site.run(3)
        del site.rates["browser → shop"]

    change = edited(site, "http-route", "Rules", 1, "Filters", TimeoutFilter={"RequestTimeout": "5s"})
    trial = await site.trial(change, meanwhile)
    assert (trial.outcome, trial.reason[:27]) == ("in-doubt", "edge → shop: successes fell"), trial
