"""The cluster's name, and the page of its servers."""

import pytest
from playwright.sync_api import expect

from tests.support.real_processes.servers import TOKEN, running_servers
from tests.ui.browser import HOSTILE, assert_accessible, sign_in, visit

pytestmark = pytest.mark.long


@pytest.fixture
def cluster(tmp_path):
    with running_servers(tmp_path, 3) as running:
        yield running


def test_page_follows_the_loss_of_servers_and_shows_only_what_the_token_may_read(tab, cluster):
    leader = cluster.leader()
    ui = f"http://{leader.told['http']}/ui/"
    main = tab.locator("main")
    visit(tab, ui + "access")
    expect(tab).to_have_title("Permission denied · dc1 · Weft")
    expect(tab.locator("#cluster")).to_have_text("dc1")
    visit(tab, ui + "servers")
    expect(main).to_contain_text("It needs operator:read")
    expect(tab.locator("tbody .badge")).to_have_text(["unknown"] * 3)
    expect(main).not_to_contain_text(leader.name)

    sign_in(tab, TOKEN)
    expect(main).to_contain_text("1 of 3 voters")
    first, second = cluster.followers()
    first.kill()
    expect(main).to_contain_text("0 of 3 voters")
    expect(tab.get_by_role("row", name=first.name)).to_contain_text("failed")
    expect(tab.get_by_role("row", name=leader.name)).to_contain_text("leader")
    assert_accessible(tab)
    tab.set_viewport_size({"width": 375, "height": 700})
    expect(tab.locator("#cluster")).to_be_visible()
    assert tab.evaluate("() => document.documentElement.scrollWidth <= innerWidth")

    second.kill()
    expect(main).to_contain_text("reaches no leader")
    expect(tab.locator("tbody .badge")).to_have_text(["unknown"] * 3)

    tab.route("**/v1/catalog/datacenters", lambda route: route.fulfill(json=[HOSTILE]))
    visit(tab, ui + "servers")
    expect(tab.locator("#cluster")).to_have_text(HOSTILE)
    tab.unroute_all(behavior="wait")
