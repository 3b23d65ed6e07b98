"""The shell, tables and the intention matrix, against a server without access control or traffic."""

import re
from datetime import UTC, datetime
from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect

from tests.support.real_processes.dev import running_dev
from tests.ui.browser import HOSTILE, save_after_preview, visit

SET_HIDDEN = """(value) => {
  Object.defineProperty(document, "hidden", { value, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""


@pytest.fixture(scope="module")
def dev():
    with running_dev("--default-intention", "allow") as server:
        for name in "abc":
            server.register(
                {"Name": name, "Port": 1, "Connect": {"SidecarService": {"Check": {"TTL": "1h"}}}}
            )
        for number in range(120):
            server.register({"Name": f"plain-{number}", "Port": 1})
        yield server


@pytest.fixture
def ui(dev):
    return f"http://{dev.http}/ui/"


def test_intention_matrix_matches_server_decisions(tab, dev, ui):
    for rule in (
        "a * deny",
        "* b allow",
        "c b deny",
        "* c deny",
        "b c allow",
        "*@east a allow",
        "a@east c allow",
    ):
        dev.intention(*rule.split())
    visit(tab, ui + "intentions")
    labels = tab.locator("td button").evaluate_all("(cells) => cells.map((it) => it.ariaLabel)")
    assert len(labels) == 6 * 4
    for label in labels:
        source, destination, action = re.match(r"(\S+) → (\S+): (\w+)", label).groups()
        found = dev.ok(
            "GET", "/v1/connect/intentions/check?" + urlencode({"source": source, "destination": destination})
        )
        assert action == ("allow" if found["Allowed"] else "deny"), label
    tab.get_by_label("Search destinations").press("Tab")
    for key in "ArrowDown", "ArrowDown", "ArrowRight", "ArrowRight", "Enter":
        tab.keyboard.press(key)
    expect(tab.get_by_role("dialog", name="a → b")).to_contain_text("Now: allow by intention * → b")
    tab.keyboard.press("Escape")
    tab.get_by_role("button", name="a → c: deny, by intention * → c").click()
    expect(tab.get_by_label("Action")).to_have_value("deny")


def test_intention_matrix_shows_sameness_group_intention_for_each_member(tab, dev, ui):
    group = {"Kind": "sameness-group", "Name": "shops", "Members": [{"Peer": "west"}, {"Peer": "north"}]}
    dev.ok("PUT", "/v1/config", group)
    dev.intention("g@group:shops", "h", "allow")
    dev.intention("g@north", "h", "deny")
    visit(tab, ui + "intentions?from=g@")
    for label in (
        "g@west → h: allow, by intention g@group:shops → h",
        "g@north → h: deny, by intention g@north → h",
        "g@group:shops → *: unknown, see the rows of its members",
    ):
        expect(tab.get_by_role("button", name=label)).to_be_visible()
    tab.get_by_role("button", name="g@group:shops → h: allow").click()
    tab.get_by_label("Action").select_option("delete")
    save_after_preview(tab)
    expect(tab.get_by_role("button", name="g@west → h")).to_have_count(0)


def test_intention_matrix_keeps_its_headers_in_view(tab, dev, ui):
    dev.intention("z", "a", "allow")
    tab.set_viewport_size({"width": 400, "height": 260})
    visit(tab, ui + "intentions")
    tab.get_by_role("grid").get_by_role("button").last.focus()
    expect(tab.get_by_role("columnheader").last).to_be_in_viewport()
    expect(tab.get_by_role("rowheader").last).to_be_in_viewport()


def test_intention_is_created_and_deleted_and_stale_edit_is_rejected(tab, dev, ui):
    exact = "/v1/connect/intentions/exact?source=x&destination=y"
    save = tab.get_by_role("button", name="Save")
    visit(tab, ui + "intentions?tab=list")
    tab.get_by_role("button", name="New intention").click()
    tab.get_by_label("Caller").fill("x")
    tab.get_by_label("Destination").fill("y")
    tab.get_by_label("Action").select_option("permissions")
    save.click()
    tab.get_by_role("button", name="x → y").click()
    expect(tab.get_by_label("Permissions")).to_have_value(re.compile("GET"))
    dev.intention("x", "y", "deny")
    save.click()
    expect(tab.get_by_text("has changed meanwhile")).to_be_visible()
    assert dev.ok("GET", exact)["Action"] == "deny"
    visit(tab, tab.url)
    tab.get_by_label("Action").select_option("delete")
    save_after_preview(tab)
    expect(tab.get_by_text("Deleted x → y.")).to_be_visible()
    assert dev.call("GET", exact)[0] == 404


def test_table_keeps_search_sort_and_page_in_url(tab, ui):
    visit(tab, ui + "services")
    tab.get_by_label("Search services").fill("PLAIN")
    tab.get_by_role("button", name="Service", exact=True).click(click_count=2)
    tab.get_by_role("button", name="Next").click()
    visit(tab, tab.url)
    expect(tab.locator("tbody a")).to_have_text([f"plain-{it}" for it in reversed(range(20))])


def test_polling_stops_in_hidden_tab_and_after_navigation(tab, ui):
    def fetches_in_a_minute():
        tab.evaluate("() => (fetches = [])")
        tab.clock.run_for(60_000)
        return {url.partition("/v1/")[2].partition("?")[0] for url in tab.evaluate("() => fetches")}

    tab.clock.install()
    tab.add_init_script(
        "fetches = []; const real = fetch; fetch = (url, how) => (fetches.push(`${url}`), real(url, how))"
    )
    visit(tab, ui + "services")
    tab.evaluate(SET_HIDDEN, True)
    assert not fetches_in_a_minute()
    with tab.expect_response("**/mesh/graph*"):
        tab.evaluate(SET_HIDDEN, False)
    tab.evaluate("() => import('./lib/router.js').then((it) => it.go('nowhere'))")
    expect(tab.locator("h1")).to_have_text("Not found")
    assert fetches_in_a_minute() <= {"mesh/enforcement"}, "every page shows the denies that are not confirmed"


def test_offline_page_shows_stale_banner_and_recovers(tab, ui):
    visit(tab, ui + "mesh?idle=true")
    tab.context.set_offline(True)
    expect(tab.locator("#banner")).to_contain_text("Not updated since")
    assert 0 < tab.locator(".box").count() <= 80
    tab.context.set_offline(False)
    expect(tab.locator("#banner")).to_be_empty()


def test_markup_in_graph_name_is_escaped(tab, dev, ui):
    picture = dev.ok("GET", "/v1/mesh/picture?idle")
    picture["Boxes"][0] |= {"ID": HOSTILE, "Name": HOSTILE, "Why": HOSTILE}  # the catalog refuses such a name
    tab.route("**/v1/mesh/picture*", lambda route: route.fulfill(json=picture))
    visit(tab, ui + "mesh?idle=true")
    tab.locator(".box").first.click()
    expect(tab.get_by_label("Details").get_by_role("heading", level=2)).to_have_text(HOSTILE)
    expect(tab.locator("main img, body script")).to_have_count(0)
    tab.unroute_all(behavior="wait")


def test_failing_instance_is_listed_before_denied_calls_even_if_retries_succeed(tab, dev, ui):
    picture = dev.ok("GET", "/v1/mesh/picture?idle")
    denied, retried = picture["Boxes"] = picture["Boxes"][:2]
    denied |= {"State": "denied", "Instances": 2, "Passing": 1, "Healthy": 1}
    retried |= {"State": "ok", "SickInstances": [{"Node": "vm-1", "ID": "stock-2", "State": "failing"}]}
    tab.route("**/v1/mesh/picture*", lambda route: route.fulfill(json=picture))
    visit(tab, ui + "mesh?idle=true")
    findings = tab.get_by_label("Details").get_by_role("listitem")
    expect(findings).to_contain_text(["stock-2 is failing", "denied"])
    tab.unroute_all(behavior="wait")


def test_chart_shows_data_gaps_and_slider_announces_each_step(tab, dev, ui):
    def moment(seconds):
        return datetime.fromtimestamp(1_800_000_000 + seconds, UTC).isoformat()

    good = {"Requests": 100, "Errors": 0, "GivenUp": 0, "P99Ms": 5}
    steps = {
        0: good,
        10: good | {"Requests": 0, "P99Ms": 0},
        40: good | {"Errors": 10, "GivenUp": 30},
        50: good,
    }
    history = {"StepSeconds": 10, "Points": [it | {"Time": moment(at)} for at, it in steps.items()]}
    history["Marks"] = [{"Time": moment(at), "Kind": "change", "Text": "a change"} for at in (10, 40)]
    graph = dev.ok("GET", "/v1/mesh/graph?service=a") | {
        "HistorySince": moment(0),
        "HistoryUntil": moment(60),
    }
    tab.route("**/v1/mesh/history*", lambda route: route.fulfill(json=history))
    tab.route("**/v1/mesh/graph*", lambda route: route.fulfill(json=graph))
    visit(tab, ui + "service?name=a")
    expect(tab.get_by_text("in the last 60 s; reports are missing for shaded times")).to_be_visible()
    tab.evaluate("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
    assert tab.get_by_role("group", name="Events").get_by_role("button").count() == 2, "before the next poll"
    failures = tab.get_by_role("img", name="Failures: at most 40%")
    spans = "(shapes) => shapes.map((it) => [it.getBBox().x, it.getBBox().width])"
    assert failures.locator(".gap").evaluate_all(spans) == [[20, 20]]
    assert failures.locator(".curve").evaluate_all(spans) == [[0, 10], [40, 20]]
    slider = tab.get_by_role("slider")
    for key, spoken in (
        ("Home", "Requests 10/s, Failures 0%, p99 5 ms"),
        ("ArrowRight", "Requests 0/s, Failures –, p99 –"),
        ("ArrowRight", "no metrics"),
    ):
        slider.press(key)
        expect(slider).to_have_attribute("aria-valuetext", re.compile(f"{spoken}$"))
    failures.click(position={"x": failures.bounding_box()["width"] * 42 / 60, "y": 5})
    expect(slider).to_have_attribute("aria-valuetext", re.compile("Failures 40%"))
    expect(tab.get_by_role("link", name="Show the mesh at this time")).to_be_visible()
    tab.unroute_all(behavior="wait")


def test_columns_of_overload_appear_only_with_such_calls(tab, dev, ui):
    graph = dev.ok("GET", "/v1/mesh/graph?all")
    tab.route("**/v1/mesh/graph*", lambda route: route.fulfill(json=graph))
    columns = tab.get_by_role("columnheader", name=re.compile("Queued|Handed back|Shed"))
    visit(tab, ui + "services")
    expect(tab.get_by_role("columnheader", name="Requests")).to_be_visible()
    expect(columns).to_have_count(0)
    for service in graph["Services"]:
        service |= {"Queued": 4, "HandedBack": 120, "Shed": 7}
    tab.reload()
    expect(columns).to_have_text(["Queued", "Handed back", "Shed"])
    tab.unroute_all(behavior="wait")


def test_deleting_the_folder_slash_keeps_the_other_keys(tab, dev, ui):
    dev.ok("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": key}} for key in ("/odd/one", "stays")])
    visit(tab, ui + "keys?prefix=/")
    expect(tab.get_by_role("link", name="odd/", exact=True)).to_be_visible()
    tab.get_by_role("button", name="Delete folder").click()
    expect(tab.get_by_role("dialog")).to_contain_text("this deletes 1 key")
    expect(tab.get_by_role("button", name="Cancel")).to_be_focused()  # so a second Enter deletes nothing
    tab.locator("dialog[open]").get_by_role("button", name="Delete", exact=True).click()
    expect(tab.get_by_role("link", name="stays")).to_be_visible()
    assert dev.ok("GET", "/v1/kv/?keys") == ["stays"]
