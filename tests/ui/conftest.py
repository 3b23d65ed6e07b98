"""Chromium and a running mesh for the tests of the web UI. The tests of a file share both."""

import pytest

from bench.chromium import chromium
from tests.support.plugins import external_programs
from tests.support.waiting import eventually
from tests.ui.browser import checked_tab, sign_in, visit
from tests.ui.shop import CALLS, CANARY, EDGES, running_shop


@pytest.fixture(scope="module")  # Playwright holds the thread's event loop, which other modules need
def browser():
    with chromium(external_programs.require("chromium")) as running:
        yield running


@pytest.fixture
def tab(browser):
    with checked_tab(browser) as page:
        yield page


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with running_shop(tmp_path_factory.mktemp("shop")) as shop:
        yield shop


@pytest.fixture
def shop(running):
    yield running
    running.api("DELETE", "mesh/chaos/experiments")
    for name in CALLS:
        sources = [
            {"Name": source, "Action": "allow"} for source, destination in EDGES if destination == name
        ]
        if sources:
            running.api("PUT", "config", {"Kind": "service-intentions", "Name": name, "Sources": sources})


@pytest.fixture
def canary(shop):
    shop.api("PUT", "config", CANARY)
    eventually(lambda: shop.api("GET", "mesh/canaries")[0]["Weight"] == 25, "the canary takes its first step")
    yield
    if "Live" in shop.api("GET", "mesh/canaries")[0]:
        shop.api("PUT", "mesh/canary/abort/orders")
    for kind in "service-canary", "service-splitter":
        shop.api("DELETE", f"config/{kind}/orders")


@pytest.fixture
def enter(tab, shop):
    """Follows a colleague's link, and signs in there."""

    def follow(address, token=shop.token):
        visit(tab, shop.ui + address)
        sign_in(tab, token)
        assert tab.url.startswith(shop.ui + address)

    return follow
