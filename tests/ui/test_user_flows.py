"""A user's tasks in Chromium, on a running mesh. `--rewrite` also writes screenshots in docs/images."""

import re
import time
from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect

from bench.chromium import disable_cache, transferred_bytes
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from tests.ui.browser import (
    HOSTILE,
    PHONE,
    assert_accessible,
    assert_fits_width,
    button,
    sign_in,
    submit,
    visit,
)
from tests.ui.shop import EDGES, start_fault

PAGE_BYTES_MAX = 150_000
READ_ONLY = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'
# axe does not judge text in SVG. The formula is that of WCAG 2.2.
LEAST_CONTRAST = """(texts) => {
  const light = (it) => getComputedStyle(it).fill.match(/[\\d.]+/g)
    .map((c) => ((c / 255 + 0.055) / 1.055) ** 2.4)
    .reduce((sum, c, at) => sum + c * [0.2126, 0.7152, 0.0722][at], 0.05);
  const ratios = texts.map((it) => light(it) / light(it.parentNode.querySelector("rect")));
  return Math.min(...ratios.map((it) => Math.max(it, 1 / it)));
}"""


def edge(tab, source, destination, state=""):
    return tab.get_by_role("application").get_by_role("button", name=f"{source} → {destination}: {state}")


def addresses(tab, selector):
    return tab.locator(selector).evaluate_all("(links) => links.map((it) => it.href)")


def test_every_page_passes_accessibility_and_size_checks(tab, shop, enter, canary, request, tmp_path):
    shop.intend("orders", "shipping", Action="deny")
    shop.intend("web", "catalog", Permissions=[{"Action": "allow", "HTTP": {"Methods": ["GET"]}}])
    shop.intend("*", "stock", Action="allow")
    start_fault(shop, "payments")
    enter("")
    disable_cache(tab)
    pages = [
        *addresses(tab, "#menu a"),
        shop.ui + "service?name=orders",
        shop.ui + "node?name=vm-1",
        shop.ui + "mesh?table=true",
    ]
    for page in pages:
        visit(tab, page)
        size = transferred_bytes(tab)
        print(f"{size / 1000:4.0f} kB  {page.removeprefix(shop.ui)}")
        assert 10_000 < size < PAGE_BYTES_MAX
        expect(tab.locator("h1")).not_to_have_text(re.compile("failed to load|Not found|denied|Sign in"))
        assert_accessible(tab)
        pages += [it for it in addresses(tab, ".tabs a")[1:] if it not in pages]

    images = PROJECT / "docs/images" if request.config.getoption("--rewrite") else tmp_path
    visit(tab, shop.ui)
    expect(edge(tab, "orders", "payments", "failing")).to_be_attached()
    expect(edge(tab, "orders", "shipping", "denied")).to_be_attached()
    for theme in "dark", "light":
        tab.emulate_media(color_scheme=theme)
        assert 4.5 <= tab.locator(".graph text").evaluate_all(LEAST_CONTRAST) <= 21
    visit(tab, shop.ui + "intentions")
    tab.screenshot(path=images / "ui-intentions.png")
    tab.set_viewport_size({"width": 1440, "height": 720})
    visit(tab, shop.ui + "service?name=orders&tab=canary")
    tab.screenshot(path=images / "ui-canary.png")


def test_intention_matrix_edit_shows_preview_and_updates_service_graph(tab, shop, enter):
    shop.intend("catalog", "stock", Action="allow", Description="reads levels", Meta={"team": "a"})
    enter("mesh")
    expect(edge(tab, "catalog", "stock", "ok")).to_be_attached()
    tab.get_by_role("link", name="Intentions").click()
    tab.get_by_role("grid").get_by_role("button", name="catalog → stock: allow").click()
    tab.get_by_label("Action").select_option("deny")
    expect(tab.get_by_text(re.compile(r"would have denied [\d,]+ requests? from catalog"))).to_be_visible()
    assert_accessible(tab)
    assert shop.call("catalog", "stock") == 200
    submit(tab, "Save")
    expect(tab.get_by_role("button", name="catalog → stock: deny")).to_be_focused()
    saved = shop.api("GET", "connect/intentions/exact?source=catalog&destination=stock")
    assert (saved["Description"], saved["Meta"]) == ("reads levels", {"team": "a"})
    tab.go_back()
    expect(edge(tab, "catalog", "stock", "denied")).to_be_attached()
    eventually(lambda: shop.call("catalog", "stock") == 403, "the sidecar denies")


def test_keyboard_user_can_find_failing_graph_edge_and_edit_its_intention(tab, shop, enter):
    def tab_to(target):
        for _ in range(30):
            if target.evaluate("(it) => it === document.activeElement"):
                return
            tab.keyboard.press("Tab")
        pytest.fail(f"Tab does not reach {target}")

    shop.intend("orders", "shipping", Action="deny")
    enter("mesh?window=10s&focus=shipping")
    denied = edge(tab, "orders", "shipping", "denied")
    tab_to(denied)
    tab.keyboard.press("ArrowRight")
    expect(tab.locator(":focus")).to_have_accessible_name(re.compile("^shipping: "))
    tab.keyboard.press("ArrowLeft")
    tab.wait_for_event("requestfinished")  # an update must not take the focus away
    expect(denied).to_be_focused()
    tab.keyboard.press("Enter")
    expect(tab.get_by_label("Details")).to_be_focused()
    tab_to(tab.get_by_role("link", name="intention orders → shipping"))
    tab_to(button(tab, "Edit intention"))
    tab.keyboard.press("Enter")
    expect(tab.get_by_label("Action")).to_be_focused()
    tab.keyboard.press("ArrowUp")
    expect(tab.get_by_role("dialog")).to_contain_text("this removes the deny")
    tab_to(button(tab, "Save"))
    tab.keyboard.press("Enter")
    expect(edge(tab, "orders", "shipping", "ok")).to_be_attached()
    expect(button(tab, "Edit intention")).to_be_focused()
    eventually(lambda: shop.call("orders", "shipping") == 200, "the sidecar allows")


def test_fault_injection_can_be_started_seen_in_graph_and_stopped(tab, shop, enter):
    enter("service?name=catalog&tab=experiments")
    button(tab, "Start experiment").click()
    tab.get_by_label("Percent of requests").fill("100")
    tab.get_by_label("Duration").fill("soon")
    button(tab, "Start").click()
    expect(tab.get_by_role("dialog").get_by_role("alert")).to_contain_text("Duration")
    assert_accessible(tab)
    tab.get_by_label("Duration").fill("0s")
    button(tab, "Start").click()
    expect(tab.get_by_role("dialog").get_by_role("alert")).to_have_text("Duration: must be more than 0s")
    tab.get_by_label("Duration").fill("5m")
    tab.get_by_label("Percent of requests").fill("101")
    button(tab, "Start").click()
    expect(tab.get_by_role("dialog").get_by_role("alert")).to_have_text(re.compile("^Percent of requests"))
    tab.get_by_label("Percent of requests").fill("100")
    submit(tab, "Start")
    tab.get_by_role("link", name="Show in the mesh").click()
    edge(tab, "web", "catalog", "failing").locator(".label").click()
    tab.get_by_role("link", name="experiment catalog-fault").click()
    assert shop.call("web", "catalog") == 503
    tab.set_viewport_size(PHONE)
    assert_fits_width(button(tab, "Stop"))
    button(tab, "Stop").click()
    expect(tab.get_by_role("row", name="catalog-fault")).to_contain_text("ended")
    eventually(lambda: shop.call("web", "catalog") == 200, "the fault is gone")

    button(tab, "Start experiment").click()
    tab.get_by_label("Caller").fill("wep")
    button(tab, "Start").click()
    expect(tab.get_by_role("dialog").get_by_role("alert")).to_contain_text("no service wep is registered")
    submit(tab, "Start anyway")
    rows = tab.locator("tbody tr")
    expect(rows).to_contain_text(["catalog-fault-2running", "catalog-faultended"])
    expect(rows.first).to_contain_text("no service wep is registered")


@pytest.mark.parametrize(
    ("steps", "weights"),
    [
        ({"Pause": "paused", "Resume": "running", "Promote": "promoted"}, ["0%", "100%"]),
        ({"Abort": "aborted"}, []),
    ],
)
def test_canary_buttons_change_traffic_split(tab, enter, canary, steps, weights):
    enter("service?name=orders&tab=routing")
    splits = tab.locator(".chain div:has(> progress) strong")
    expect(splits).to_have_text(["75%", "25%"])
    tab.get_by_role("link", name="Canary").click()
    for action, phase in steps.items():
        button(tab, action).click()
        tab.get_by_label("Reason").fill(HOSTILE)
        submit(tab, action)
        expect(tab.locator("main .badge")).to_have_text(phase)
    assert_stays_text(tab)
    tab.get_by_role("link", name="Routing").click()
    expect(tab.locator(".chain")).to_contain_text("x-beta")
    expect(splits).to_have_text(weights)


def test_service_page_says_that_a_healthy_instance_is_busy(tab, enter):
    def make_busy(route):
        found = route.fetch().json()
        found["Instances"][0] |= {"Why": "busy for 2 callers", "CallerStates": {"busy": 2}}
        route.fulfill(json=found)

    tab.route("**/v1/mesh/service/stock*", make_busy)
    enter("service?name=stock")
    expect(tab.get_by_role("row", name="stock-1")).to_contain_text("passingbusy for 2 callers")
    tab.unroute_all(behavior="ignoreErrors")


def test_explain_tab_shows_matching_route_and_intention(tab, shop, enter):
    enter("service?name=orders&tab=explain&source=web")
    expect(tab.get_by_text("route default matches")).to_be_visible()
    expect(tab.locator(".outcome .badge")).to_have_text(["delivered"])
    start_fault(shop, "orders", Percent=100)
    eventually(lambda: shop.call("web", "orders") == 503, "the fault hits")
    tab.get_by_label("Headers").fill("Host: orders.example")
    button(tab, "Explain").click()
    expect(tab.locator(".outcome .badge")).to_have_text(["failed with 503"])
    shop.intend("web", "orders", Action="deny")
    tab.get_by_label("Headers").fill("x-beta: 1")
    button(tab, "Explain").click()
    expect(tab.get_by_text("route orders/0 matches")).to_be_visible()
    expect(tab.get_by_text("orders refuses it with 403")).to_contain_text("intention web => orders")
    expect(tab.locator(".outcome .badge")).to_have_text(["refused with 403"])
    assert "x-beta" not in tab.url
    tab.reload()
    expect(tab.get_by_text("route orders/0 matches")).to_be_visible()
    with tab.expect_event("load"):
        button(tab, "Sign out").click()
    sign_in(tab, shop.token)
    expect(tab.get_by_text("A link leaves out the request's headers")).to_be_visible()
    assert "x-beta" not in tab.evaluate("() => JSON.stringify([sessionStorage, localStorage, history.state])")


def test_new_token_is_made_once_and_its_secret_is_shown(tab, shop, enter):
    for number in range(9):
        shop.api("PUT", "acl/policy", {"Name": f"team-{number}"})
    held = []
    tab.route("**/v1/acl/token", lambda route: held.append(route))
    enter("access")
    button(tab, "New token").click()
    dialog = tab.get_by_role("dialog", name="New token")
    dialog.get_by_label("Description").fill("once")
    dialog.get_by_role("searchbox", name="policies").fill("team-8")
    tab.keyboard.press("Enter")
    dialog.get_by_label("team-8").check()
    button(dialog, "Create").dblclick()
    button(dialog, "Cancel").click(force=True)
    expect(dialog).to_contain_text("Waiting for the server")
    for _ in range(3):  # a browser lets no page ignore Escape for ever
        tab.keyboard.press("Escape")
    (request,) = held
    request.continue_()
    expect(tab.get_by_role("dialog", name="Token created")).to_be_visible()
    (token,) = (row for row in shop.api("GET", "acl/tokens") if row["Description"] == "once")
    assert [policy["Name"] for policy in token["Policies"]] == ["team-8"]


def test_read_only_token_sees_no_edit_controls_and_cannot_write(tab, shop, enter, canary):
    start_fault(shop, "orders", Percent=0.01)
    enter("mesh?select=web+orders", shop.token_with(READ_ONLY))
    rule = tab.get_by_role("link", name="intention web → orders")
    expect(rule).to_be_visible()
    expect(button(tab, "Edit intention")).to_have_count(0)
    rule.click()
    expect(tab.get_by_role("dialog")).to_contain_text("may not change")
    changes = tab.locator("button", has_text=re.compile("^(New|Save|Start|Pause|Promote|Abort|Stop$)"))
    expect(changes).to_have_count(0)
    for name in "canary", "experiments":
        visit(tab, f"{shop.ui}service?name=orders&tab={name}")
        expect(tab.get_by_text("running", exact=True)).to_be_visible()
        expect(changes).to_have_count(0)
    expect(tab.locator(".tabs a")).to_have_text(["Overview", "Routing", "Canary", "Experiments"])
    promote = """() => import("./lib/api.js")
        .then((api) => api.send("PUT", "mesh/canary/promote/orders")).catch((error) => error.status)"""
    assert tab.evaluate(promote) == 403
    visit(tab, shop.ui + "service?name=orders&tab=tap")
    expect(tab.locator("h1")).to_have_text("Permission denied")
    expect(button(tab, "Sign out")).to_be_visible()
    assert_accessible(tab)


def test_service_scoped_token_can_edit_only_that_service(tab, shop, enter):
    rules = """
        service_prefix "orders" { policy = "write", intentions = "write" }
        service_prefix "web" { policy = "read", intentions = "deny" }
        node_prefix "" { policy = "read" }
    """
    enter("services", shop.token_with(rules))
    expect(tab.locator("tbody a")).to_have_count(2)
    tab.get_by_role("link", name="Intentions").click()
    expect(tab.get_by_role("button", name="orders → web: unknown")).to_be_visible()
    expect(tab.get_by_role("button", name="orders → orders: deny, by default")).to_be_visible()
    expect(button(tab, "New intention")).to_be_visible()
    tab.get_by_role("button", name="web → orders: allow").click()
    submit(tab, "Save")


def test_url_preserves_search_query_selected_time_and_selected_service(tab, shop, enter):
    enter("mesh")
    tab.get_by_label("Search services").fill("pay")
    expect(tab.locator(".box")).to_have_count(2)
    scene = tab.locator(".graph > svg > g")
    fitted = scene.get_attribute("transform")
    button(tab, "Zoom in").click()
    tab.get_by_role("button", name=re.compile("^payments: ")).click()
    zoomed = scene.get_attribute("transform")
    slider = tab.get_by_role("slider")
    expect(slider).to_be_enabled()
    slider.press("ArrowLeft")
    expect(button(tab, "Live")).to_have_attribute("aria-pressed", "false")
    assert fitted != zoomed == scene.get_attribute("transform")
    span = slider.get_attribute("aria-valuetext")
    visit(tab, tab.url)
    expect(slider).to_have_attribute("aria-valuetext", span)
    button(tab, "Live").click()
    expect(slider).to_have_attribute("aria-valuetext", re.compile("^Live"))
    expect(tab.locator(".box")).to_have_count(2)
    expect(tab.get_by_label("Details").get_by_role("heading", level=2)).to_have_text("payments")


def assert_stays_text(tab, text=HOSTILE):
    expect(tab.locator("main")).to_contain_text(text)
    expect(tab.locator("main img, body script")).to_have_count(0)


def test_markup_in_catalog_and_config_is_escaped(tab, shop, enter):
    match = {"HTTP": {"Header": [{"Name": "x-note", "Exact": HOSTILE}]}}
    service = {"ID": "odd", "Service": "stock", "Tags": [HOSTILE], "Meta": {"note": HOSTILE}}
    check = {"CheckID": "odd", "Name": HOSTILE, "Notes": HOSTILE, "Output": HOSTILE, "Status": "warning"}
    shop.api(
        "PUT", "catalog/register", {"Node": "odd", "Address": "127.0.0.1", "Service": service, "Check": check}
    )
    shop.api("PUT", "config", {"Kind": "service-router", "Name": "stock", "Routes": [{"Match": match}]})
    shop.intend("catalog", "stock", Action="allow", Description=HOSTILE)
    start_fault(shop, "stock", Match=match)

    enter("service?name=stock&tab=tap&path=%2Fodd")
    button(tab, "Start tap").click()
    expect(tab.get_by_text("Listening to 1 sidecar.")).to_be_visible()
    markup = HOSTILE.replace(" ", "/")  # a path has no spaces
    rows = tab.get_by_role("row", name="catalog → stock GET /odd")
    eventually(
        lambda: shop.call("catalog", "stock", f"/odd{markup}") and rows.count(),
        "a tapped call",
    )
    assert_stays_text(tab, markup)
    lately = {time.strftime("%H:%M:%S", time.localtime(time.time() - ago)) for ago in range(600)}
    assert rows.get_by_role("cell").first.inner_text() in lately
    tab.set_viewport_size(PHONE)
    for part in button(tab, "Stop"), tab.get_by_role("cell", name="200", exact=True).first:
        assert_fits_width(part)
    with tab.expect_event("requestfailed", lambda it: "mesh/tap" in it.url):  # leaving ends the stream
        tab.get_by_role("link", name="Overview").click()

    tabs = [
        f"service?name=stock&tab={it}"
        for it in ("overview", "routing", "experiments", "explain&source=catalog")
    ]
    named = [f"{page}?{urlencode({key: HOSTILE})}" for page, key in (("service", "name"), ("mesh", "focus"))]
    for page in "services", "intentions?tab=list", "node?name=odd", *tabs, *named:
        visit(tab, shop.ui + page)
        assert_stays_text(tab)
    shop.api("PUT", "catalog/deregister", {"Node": "odd"})
    shop.api("DELETE", "config/service-router/stock")


def test_change_is_planned_shown_as_event_and_undone(tab, shop, enter):
    source, destination = EDGES[0]
    enter(f"config?kind=service-intentions&name={destination}")
    editor, dialog = tab.get_by_label("Entry as HCL or JSON"), tab.get_by_role("dialog")
    editor.fill(editor.input_value().replace('"allow"', '"deny"'))
    tab.get_by_role("button", name="Show plan").click()
    expect(dialog).to_contain_text(re.compile(f"{source} → {destination}: [0-9,]+ call.* would be denied"))
    assert_accessible(tab)
    dialog.get_by_label("Note").fill(HOSTILE)
    submit(tab, "Save")
    eventually(lambda: shop.call(source, destination) == 403, "the change denies the calls")

    number = shop.api("GET", "mesh/changes")[0]["Number"]
    tab.get_by_role("link", name="Mesh", exact=True).click()
    tab.get_by_role("group", name="Events").get_by_role("button").last.click()
    if dialog.get_attribute("aria-label") == "Events":  # an earlier event shares the mark
        dialog.get_by_role("button", name=f"Change {number}:").click()
    change = tab.get_by_role("dialog", name=f"Change {number}")
    expect(change).to_contain_text(HOSTILE)
    expect(change.get_by_role("row", name=f"Sources.{source}.Action")).to_contain_text('"allow""deny"')
    assert_accessible(tab)
    submit(tab, "Undo")
    eventually(lambda: shop.call(source, destination) == 200, "the undo lets the calls in")
