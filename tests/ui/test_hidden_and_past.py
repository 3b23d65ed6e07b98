"""Pages call nothing idle that is hidden or missing, and each page shows one time."""

import re
import signal
import threading
import time
from datetime import datetime

import grpc
import pytest
from playwright.sync_api import expect

from tests.registry.api.mesh.reporting import by, told
from tests.support.waiting import eventually
from tests.ui.browser import assert_accessible, button, sign_in, submit, visit
from tests.ui.shop import CALLS
from weft.pb.mesh.v1.mesh_pb2_grpc import MeshStub
from weft.pb.mesh.v1.observe_pb2 import Observation

OWNER = 'service "orders" { policy = "write" }'
OWNER_WITH_NODES = OWNER + '\nnode_prefix "" { policy = "read" }'
TEAM = 'service "orders" { policy = "write" intentions = "write" }'
GATEKEEPER = 'service "orders" { policy = "read" intentions = "write" }'
READER = 'service_prefix "" { policy = "read" }'
STEP_S = 10
# Every service of the shop has instances and calls, so none of these is true on any page.
FALSE_ABSENCES = re.compile(
    r"^(none|nothing|idle|0|0 of 0|0/s|no sidecar)$|\b0 (services|edges|instances)"
    r"|No sidecar reported|No calls were measured|No instance is registered|No service is registered yet"
    r"|no instance is known|has no check\.|has no peer|Start one with .?weft (run|gateway)",
    re.MULTILINE,
)


def stat(tab, title):
    return tab.locator(".stats > div", has=tab.get_by_text(title, exact=True)).locator("dd")


def box(tab, name):
    return tab.get_by_role("application").get_by_role("button", name=name)


def points(shop, service):
    return shop.api("GET", f"mesh/history?service={service}")["Points"]


def fail_calls(shop, service):
    fault = {"Percent": 100, "Abort": {"HTTPStatus": 503}}
    shop.api("PUT", "mesh/chaos/experiment", {"Name": "outage-drill", "Service": service, "Fault": fault})


def hrefs(tab, selector):
    return tab.locator(selector).evaluate_all("(links) => links.map((link) => link.href)")


@pytest.mark.parametrize(
    "rules",
    [OWNER, pytest.param(OWNER_WITH_NODES, marks=pytest.mark.long), READER, None],
    ids=["owner", "owner-with-nodes", "reader", "no-token"],
)
def test_no_page_says_none_idle_or_0_of_what_is_hidden(tab, shop, rules):
    eventually(
        lambda: all(row["State"] == "ok" for row in shop.api("GET", "mesh/graph")["Services"]),
        "every service has calls",
    )
    visit(tab, shop.ui + "service?name=orders")
    if rules:
        sign_in(tab, shop.token_with(rules))
    more = "mesh?table=true", "mesh?select=orders", "node?name=vm-1", "intentions?tab=list"
    hidden_names = ["web", "stock", "payments", "shipping"] if rules != READER else []
    for address in *hrefs(tab, "#menu a, .tabs a"), *(shop.ui + page for page in more):
        visit(tab, address)
        text = tab.locator("main").inner_text().replace("\t", "\n")
        assert not FALSE_ABSENCES.search(text), f"{address}: {text}"
        if "/ui/intentions" not in address:  # the owner of a service may read its intentions
            assert not [name for name in hidden_names if re.search(rf"\b{name}\b", text)], address


def test_owner_sees_the_failing_calls_of_hidden_callers(tab, shop, enter):
    fail_calls(shop, "orders")
    eventually(lambda: set(shop.count("web", "orders")) == {503}, "all calls fail")
    enter("service?name=orders&window=2s", shop.token_with(OWNER))
    expect(stat(tab, "Errors")).to_have_text("100%")
    expect(stat(tab, "State")).to_have_text("failing")
    expect(stat(tab, "Healthy instances")).to_contain_text("needs node:read")
    callers = tab.get_by_role("table", name="Callers").get_by_role("row").nth(1)
    expect(callers).to_contain_text(re.compile(r"\(hidden callers\).*100%.*experiment outage-drill"))
    expect(tab.locator("#hidden")).to_contain_text("Your token may not read everything")
    assert_accessible(tab)
    tab.get_by_role("link", name="Show in the mesh").click()
    box(tab, re.compile(r"^\(hidden callers\) → orders: failing")).press("Enter")
    expect(tab.get_by_label("Details")).to_contain_text("experiment outage-drill")
    box(tab, re.compile(r"^\(hidden upstreams\):")).click()
    expect(tab.get_by_label("Details")).to_contain_text("all services that the token may not read")
    visit(tab, shop.ui + "mesh?select=payments&table=true")
    expect(tab.get_by_label("Details")).to_contain_text("The selected service or edge is not in this picture")
    expect(tab.get_by_role("row", name="orders → (hidden upstreams)")).to_contain_text("not visible")
    expect(tab.locator(".history .axis")).to_contain_text("Calls of visible services")


@pytest.mark.long
def test_deny_of_a_hidden_caller_leads_to_the_owners_intentions(tab, shop, enter):
    shop.intend("web", "orders", Action="deny")
    eventually(lambda: set(shop.count("web", "orders")) == {403}, "all calls are denied")
    enter("service?name=orders", shop.token_with(OWNER))
    tab.get_by_role("table", name="Callers").get_by_role("link", name="see your intentions").click()
    expect(tab.get_by_role("row", name=re.compile("web.*orders"))).to_contain_text("deny")


def test_preview_does_not_call_the_deny_of_a_hidden_caller_harmless(tab, shop, enter):
    eventually(
        lambda: shop.api("GET", "mesh/intention-preview?source=web&destination=orders&action=deny")["Edges"],
        "the history has calls from web",
    )
    enter("intentions", shop.token_with(GATEKEEPER))
    tab.get_by_role("button", name="web → orders: allow").click()
    preview = tab.get_by_role("dialog").locator(".preview")
    expect(preview).to_contain_text("This would have changed no request.")
    tab.get_by_label("Action").select_option("deny")
    expect(preview.locator(".warn")).to_contain_text("This may change calls that are hidden from your token.")
    expect(preview).not_to_contain_text("changed no request")


def test_owner_opens_the_intentions_of_hidden_upstreams(tab, shop, enter):
    enter("intentions", shop.token_with(TEAM))
    dialog = tab.get_by_role("dialog")
    tab.get_by_role("button", name="orders → stock: allow, by intention").click()
    expect(dialog).to_contain_text(re.compile("Action.*allow.*may not change the intentions of stock"))
    submit(tab, "Close")
    tab.get_by_role("button", name="web → stock: unknown").click()
    expect(dialog).to_contain_text("may not read the intentions of stock")


def test_list_marks_the_intentions_that_have_changed_since_the_chosen_time(tab, shop, enter):
    shop.intend("orders", "stock", Action="allow", Description="earlier")
    at = shop.api("GET", "connect/intentions/exact?source=orders&destination=stock")["UpdatedAt"]
    shop.intend("orders", "shipping", Action="allow", Description="repaired")
    enter(f"intentions?tab=list&at={at}", shop.token_with(TEAM))
    expect(tab.get_by_role("row", name="orders → shipping")).to_contain_text("after the chosen time")
    expect(tab.get_by_role("row", name="orders → stock")).not_to_contain_text("after the chosen time")
    button(tab, "Leave the past").click()
    expect(tab.get_by_role("table")).not_to_contain_text("after the chosen time")


def test_misspelt_service_has_no_page_and_no_experiment(tab, enter):
    enter("service?name=Payments&tab=experiments")
    expect(tab.locator("h1")).to_have_text("Not found")
    expect(button(tab, "Start experiment")).to_have_count(0)
    tab.get_by_role("link", name="payments", exact=True).click()
    expect(tab.locator("h1")).to_have_text("payments")


def test_link_to_the_past_tells_the_same_story_after_the_repair(tab, shop, enter):
    shop.intend("orders", "shipping", Action="deny")
    eventually(lambda: set(shop.count("orders", "shipping")) == {403}, "all calls are denied")

    def denied_step():
        return next((step for step in points(shop, "shipping") if step["Refused"] >= 10), None)

    at = int(
        datetime.fromisoformat(eventually(denied_step, "the history has the denials")["Time"]).timestamp()
    )
    shop.intend("orders", "shipping", Action="allow")
    eventually(lambda: set(shop.count("orders", "shipping")) == {200}, "the repair works")

    enter(
        f"mesh?at={at}&window=10s&select=shipping",
        shop.token_with('service "shipping" { policy = "read" }\n' + OWNER),
    )
    details = tab.get_by_label("Details")
    expect(details).to_contain_text("calls were denied; intention orders => shipping denies")
    expect(tab.locator(".graph")).not_to_contain_text("healthy")
    expect(tab.get_by_role("img", name=re.compile("^Refused: at most"))).to_be_visible()
    details.get_by_role("link", name="Show only its neighbours").click()
    expect(tab).to_have_url(
        re.compile(f"(?=.*focus=shipping)(?=.*select=shipping)(?=.*at={at})(?=.*window=10s)")
    )
    details.get_by_role("link", name="shipping", exact=True).click()
    expect(stat(tab, "State")).to_have_text("denied")
    expect(stat(tab, "Passing instances now")).to_be_visible()
    expect(tab.locator("#moment")).to_contain_text(re.compile(r"This page shows \d\d:\d\d:\d\d\."))
    assert_accessible(tab)
    tab.get_by_role("button", name=re.compile(r"^intention orders → shipping, as of change \d+")).click()
    change = tab.get_by_role("dialog").get_by_role("row", name="Sources.orders.Action")
    expect(change).to_contain_text('"allow""deny"')
    submit(tab, "Close")
    tab.get_by_role("link", name="Routing").click()
    expect(tab.locator("#moment")).to_contain_text("This page shows the present, not")
    tab.locator("#menu").get_by_role("link", name="Services").click()
    expect(tab.get_by_role("row", name="shipping")).to_contain_text("denied")
    button(tab, "Leave the past").click()
    expect(tab.get_by_role("row", name="shipping")).to_contain_text("ok")
    assert not [address for address in hrefs(tab, "a") if "at=" in address]


def test_chart_of_a_service_takes_its_figures_and_links_along(tab, shop, enter):
    enter("service?name=orders")
    window = tab.get_by_label("Window")
    expect(window).to_have_value("30s")
    with tab.expect_request(re.compile(r"mesh/service/orders\?window=10s")):
        window.select_option("10s")
    expect(tab.get_by_text(re.compile(r"^The metrics count the calls between \d"))).to_be_visible()
    slider = tab.get_by_role("slider")
    expect(slider).to_be_enabled()
    slider.press("Home")
    first = points(shop, "orders")[0]
    expect(stat(tab, "Requests")).to_have_text(f"{first['Requests'] / STEP_S:.3g}/s")
    at = f"at={slider.input_value()}"
    assert not [address for address in hrefs(tab, "#menu a, #page a") if at not in address]


def test_calls_that_pass_a_deny_are_drawn(tab, shop, enter):
    """A real sidecar obeys at once, so the test reports in the name of one that does not."""
    enter("mesh?window=5s")
    ended = threading.Event()

    def reports():
        while not ended.wait(0.5):
            yield Observation(measurements=told(by("web", ok=4)))

    with grpc.secure_channel(shop.mesh.grpc_address, shop.mesh.registry_trust) as channel:
        stream = MeshStub(channel).Observe(
            reports(), metadata=[shop.members["stock-1"].credential.metadata()]
        )
        try:
            expect(box(tab, "web → stock: forbidden")).to_contain_text(re.compile(r"\d+ passed"))
            expect(tab.get_by_label("Details")).to_contain_text("forbidden calls got through")
        finally:
            ended.set()
            stream.cancel()


@pytest.fixture
def shipping_calls(shop, monkeypatch):
    """When each call to shipping ended, by the client's clock."""
    times = []
    call = shop.call

    def counted(source, destination):
        status = call(source, destination)
        if destination == "shipping":
            times.append(time.time())
        return status

    monkeypatch.setattr(shop, "call", counted)
    return times


@pytest.mark.long
@pytest.mark.parametrize("stall_s", [3, 22])
def test_stall_of_the_registry_is_drawn_as_steady_calls_or_a_gap(tab, shop, enter, shipping_calls, stall_s):
    earlier = len(points(shop, "shipping"))
    eventually(lambda: len(points(shop, "shipping")) > earlier + 1, "the client has counted a whole step")
    before = len(points(shop, "shipping"))
    shop.mesh.dev.signal(signal.SIGSTOP)
    try:
        time.sleep(stall_s)
    finally:
        shop.mesh.dev.signal(signal.SIGCONT)
    wanted = before + stall_s // STEP_S + 4
    eventually(lambda: len(points(shop, "shipping")) >= wanted, "the history has gone on")
    steps = points(shop, "shipping")[before:]
    complete = [step for step in steps if not step["Incomplete"]]
    assert complete, steps
    for step in complete:
        start = datetime.fromisoformat(step["Time"]).timestamp()
        counted = sum(start <= ended < start + STEP_S for ended in shipping_calls)
        # A step's time is rounded to a second, and a report follows its calls by up to another.
        assert step["Requests"] == pytest.approx(counted, abs=2 * CALLS["orders"]["shipping"]), steps
    if stall_s > STEP_S:
        assert steps[1]["Incomplete"]
        enter(f"service?name=shipping&at={steps[1]['Time']}")
        expect(tab.get_by_role("img", name="Requests").locator(".gap")).not_to_have_count(0)
        expect(tab.locator("main")).to_contain_text("may be missing, because a server stalled")
        expect(stat(tab, "State")).to_have_text("unknown")
