"""Watched changes of calls to and from a peer, and through an egress gateway, as the clients see them."""

import pytest

from tests.changes.test_working_mesh import edited
from tests.changes.trials import UNDONE_WITHIN_S
from tests.changes.working_mesh import STRICT, PeeredSite, running_site

pytestmark = pytest.mark.long

NO_EXPORT = ["exported-services", "Services", 0], {"Name": "stock"}
OUTAGES = {
    "the end of an export": NO_EXPORT,
    "a peer that leaves its group": (["sameness-group"], {"Members": [{"Peer": "north"}]}),
    "a short MaxLeafAge": (["mesh", "Peering"], {"MaxLeafAge": "1h"}),
    "an egress rule for another port": (["egress", "Rules", 0], {"Ports": [1]}),
    "a lost link of the egress gateway": (["terminating-gateway", "Services", 0], {"Name": "other"}),
}


@pytest.fixture
async def site(virtual_clock):
    async with running_site(kind=PeeredSite) as running:
        yield running
    assert virtual_clock.is_virtual


@pytest.mark.parametrize(("path", "fields"), OUTAGES.values(), ids=OUTAGES)
async def test_outage_at_the_border_is_rolled_back_even_without_strict_mode(site, path, fields):
    trial = await site.trial(edited(site, *path, **fields))
    assert (trial.harm, trial.outcome, trial.recovered) == ("most", "undone", True), trial
    assert trial.after_s <= UNDONE_WITHIN_S


async def test_accepted_end_of_an_export_passes(site):
    trial = await site.trial(edited(site, *NO_EXPORT[0], **NO_EXPORT[1]), AcceptDenials=True, **STRICT)
    assert (trial.edges, trial.exit_code) == (["buyer → orders@east"], 0), trial


async def test_harmless_change_of_calls_with_a_peer_is_good(site):
    trial = await site.trial(edited(site, "mesh", "Peering", MaxLeafAge="24h"), **STRICT)
    assert (trial.harm, trial.outcome) == ("none", "good"), trial
