"""Where the demo's calls fail, and since when, in Chromium. `--rewrite` also writes screenshots."""

import os
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest
from playwright.sync_api import expect

from examples.demo.registry import Registry
from tests.support.manual.demo import DEADLINE_S, Demo, demo
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from tests.ui.browser import assert_accessible, save_after_preview, visit

pytestmark = pytest.mark.long

STEP_S = 10  # of the history
SCREENSHOT_S = 45  # so that the demo's earlier steps have left the graph's window


class Shop:
    """The demo after its last step."""

    def __init__(self, running: Demo) -> None:
        self.demo = running
        self._wait_for("left for you to find")
        self.fault_began = int(time.time())
        self._wait_for("Ctrl-C ends it")
        self.ui, address = re.search(
            r"Find the fault in the web UI: (http://(.*)/ui/)", running.said()
        ).groups()
        self.registry = Registry(address)

    def _wait_for(self, words: str) -> None:
        eventually(
            lambda: words in self.demo.said(), f"the demo says {words}", DEADLINE_S, child=self.demo.process
        )


@pytest.fixture
def shop():
    with demo() as running:
        yield Shop(running)


def in_graph(tab, name):
    return tab.get_by_role("application").get_by_role("button", name=re.compile(f"^{name}"))


def steps(shop, service):
    return shop.registry._ask("GET", f"mesh/history?service={service}")["Points"]


def cell(table, row, column):
    expect(table).to_be_visible()
    titles = table.get_by_role("columnheader").all_text_contents()
    return table.get_by_role("row", name=row).get_by_role("cell").nth(titles.index(column))


def test_pooled_connection_appears_in_graph_and_change_preview(tab, shop):
    visit(tab, shop.ui + "mesh?window=10s")
    label = in_graph(tab, "orders → db: ok").locator(".label")
    expect(label).to_have_text(re.compile(r"3 connectionswait [\d.]+ ms"))
    label.click()
    expect(tab.get_by_label("Details")).to_contain_text(
        re.compile(r"dbWait p50[\d.]+ msWait p99.*Open3Bytes[1-9]")
    )
    eventually(lambda: any(it["Open"] for it in steps(shop, "db")), "the history has the connection")
    expect(tab.get_by_role("img", name="Open: at most 3,")).to_be_visible()
    tab.get_by_role("button", name="Edit intention").click()
    tab.get_by_label("Action").select_option("deny")
    # The instance that the demo has killed may have had a connection too.
    effect = re.compile("orders → db: (1 request and )?3 open connections")
    expect(tab.locator(".preview .warn li")).to_contain_text(effect)
    expect(tab.locator(".caveats li")).to_contain_text(
        [re.compile(r"begin at \d\d:\d\d:\d\d,"), "Only Weft's sidecars report"]
    )


def test_one_click_shows_failing_instance_and_when_failures_began(tab, shop, request, tmp_path):
    is_rewrite = request.config.getoption("--rewrite")
    images = PROJECT / "docs/images" if is_rewrite else tmp_path
    time.sleep(SCREENSHOT_S * is_rewrite)

    visit(tab, shop.ui)
    expect(tab.locator(".box.bad .name")).to_have_text(["web", "orders", "payments"])
    expect(tab.locator(".box.origin")).to_have_text([re.compile("paymentsfailures begin here$")])
    expect(tab.locator(".graph [tabindex='0']")).to_have_accessible_name(re.compile("→ .*: failing"))
    findings = tab.get_by_label("Details").get_by_role("list").first
    expect(findings.locator(".badge").last).to_have_text("denied")
    expect(findings.get_by_role("listitem").first).to_contain_text(
        re.compile("^payments.*Failures begin here.*payments-2 is failing")
    )
    findings.get_by_role("button").first.click()  # the only click
    instances = tab.get_by_role("list", name="Instances").get_by_role("listitem")
    expect(instances).to_have_text(
        [re.compile("^payments-2failingFailing since"), re.compile("^payments-1passing")]
    )
    since = re.search(r"since (\d\d:\d\d:\d\d)", instances.first.inner_text())[1]
    possible = range(shop.fault_began - STEP_S - 1, int(time.time()) + 1)
    assert since in [time.strftime("%H:%M:%S", time.localtime(it)) for it in possible]
    assert shop.registry.passing("payments") == ["payments-1", "payments-2"]
    expect(tab.get_by_role("img", name=re.compile("^Failures: at most"))).to_be_visible()
    assert_accessible(tab)
    tab.screenshot(path=images / "ui-mesh.png")

    tab.get_by_role("link", name="payments", exact=True).click()
    expect(tab.locator(".stats")).to_contain_text("Healthy instances1 of 2")
    health = cell(tab.get_by_role("table", name="Instances"), "payments-2", "Health")
    expect(health).to_contain_text("Failing since")
    expect(tab.get_by_role("table", name="Routes").locator(".badge")).to_have_text(["failing"])
    assert_accessible(tab)
    tab.set_viewport_size({"width": 1440, "height": tab.evaluate("() => document.body.scrollHeight")})
    tab.screenshot(path=images / "ui-service.png")
    for page, row, text in (
        ("services", "payments", "1 of 2"),
        ("node?name=demo", "payments-2", "failing"),
        ("nodes", "demo", "18 of 19"),  # with the sidecars and the server
    ):
        visit(tab, shop.ui + page)
        expect(tab.get_by_role("row", name=row).first).to_contain_text(text)

    tab.set_viewport_size({"width": 390, "height": 844})
    for page in "", "service?name=payments":
        visit(tab, shop.ui + page)
        assert tab.evaluate("() => document.documentElement.scrollWidth") <= 390


def test_calls_to_hung_service_are_shown_as_abandoned_not_as_errors(tab, shop):
    (search,) = (
        it for it in shop.demo.family() if b"backend\0search" in Path(f"/proc/{it}/cmdline").read_bytes()
    )
    os.kill(search, signal.SIGSTOP)
    visit(tab, shop.ui + "service?name=search&tab=tap")
    tab.get_by_role("button", name="Start tap").click()
    expect(tab.get_by_role("row", name="web → search").locator(".bad").first).to_have_text("given up")
    visit(tab, shop.ui + "mesh?window=10s")
    expect(in_graph(tab, "web → search: failing")).to_have_class(re.compile("bad"))
    tab.get_by_label("As a table").check()
    edges = tab.get_by_role("table", name="Edges")
    expect(cell(edges, "web → search", "Given up")).to_have_text(re.compile(r"^[1-9][\d.]*%"))
    expect(cell(edges, "web → search", "Errors")).to_have_text("0%")


def test_both_remedies_that_the_demo_names_work(tab, shop):
    (maint,) = re.findall(r"\S*weft maint .*", shop.demo.said())
    subprocess.run(maint.replace("INSTANCE", "payments-2").split(), check=True, timeout=DEADLINE_S)
    visit(tab, shop.ui + "mesh?window=10s")
    in_graph(tab, "front → search: denied").locator(".label").click()
    tab.get_by_role("button", name="Edit intention").click()
    tab.get_by_label("Action").select_option("allow")
    save_after_preview(tab)
    for edge in "front → search", "front → web":
        expect(in_graph(tab, f"{edge}: ok")).to_be_visible()
