"""Headlines, dialogs and refusals in Chromium, each compared with what a client of the mesh gets."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.support.processes import free_port
from tests.support.waiting import eventually
from tests.ui.browser import assert_accessible, button, checked_tab, sign_in, submit, visit
from tests.ui.shop import CALLS, CANARY, ENTRIES, start_fault

pytestmark = pytest.mark.long

CANARY_TAB = "service?name=orders&tab=canary"
EXCESS_WIDTHS = "(boxes) => boxes.map((box) => box.scrollWidth - box.clientWidth)"


@pytest.fixture
def maintain(shop):
    """Takes an instance out of service until the test ends."""
    instances = []

    def take_out(instance):
        instances.append(instance)
        shop.api("PUT", f"agent/service/maintenance/{instance}?enable=true")

    yield take_out
    for instance in instances:
        shop.api("PUT", f"agent/service/maintenance/{instance}?enable=false")


def shown_canary(shop):
    return shop.api("GET", "mesh/canaries")[0]


def offered(tab):
    return tab.locator("main .card button")


def all_get(shop, source, destination, status):
    eventually(lambda: shop.count(source, destination).keys() == {status}, f"every call gets {status}")


def test_explain_says_503_for_a_service_without_instances(tab, shop, enter, maintain):
    maintain("shipping-1")
    all_get(shop, "orders", "shipping", 503)
    enter("service?name=shipping&tab=explain&source=orders")
    expect(tab.locator(".outcome")).to_have_text(["failed with 503 no instance of shipping is available"])
    assert_accessible(tab)


def test_ended_canary_shows_the_share_that_its_version_has_now(tab, shop, enter, canary):
    splits = [{"Weight": 20, "ServiceSubset": "v1"}, {"Weight": 80, "ServiceSubset": "v2"}]
    shop.api("PUT", "config", {"Kind": "service-splitter", "Name": "orders", "Splits": splits})
    enter(CANARY_TAB)
    headline = tab.locator("main h2")
    expect(headline).to_have_text("v2 takes 80% to 100% of the requests, by route")
    expect(offered(tab)).to_have_count(0)
    shop.api("DELETE", "config/service-router/orders")
    expect(headline).to_have_text("v2 takes 80% of the requests")
    shop.api("DELETE", "config/service-splitter/orders")
    expect(headline).to_have_text("v2 takes 0% of the requests")
    shop.api("PUT", "config", ENTRIES[-1])


def test_stuck_canary_needs_attention_and_can_be_rolled_back_by_force(tab, shop, enter, canary, maintain):
    shop.api("PUT", "mesh/canary/abort/orders")
    shop.api("PUT", "config", CANARY | {"StopIf": ["payments error-rate>1%"]})
    eventually(lambda: shown_canary(shop)["Weight"] == 25, "the canary takes its first step")
    maintain("orders-1")
    eventually(
        lambda: shop.count("orders", "payments", "/broken") and shown_canary(shop).get("Stuck"), "it is stuck"
    )
    enter("mesh")
    tab.get_by_label("Details").get_by_role("link", name="Canary v2 of orders").click()
    expect(tab.locator("main .badge")).to_have_text(["stuck"])
    expect(offered(tab)).to_have_text(["Resume", "Promote", "Roll back"])
    button(tab, "Roll back").click()
    dialog = tab.get_by_role("dialog", name="Roll back v2 of orders")
    button(dialog, "Roll back").click()
    expect(dialog.get_by_role("alert")).to_contain_text("has no healthy instance")
    expect(dialog).not_to_contain_text("--force")
    assert_accessible(tab)
    submit(tab, "Roll back anyway")
    expect(tab.locator("main .badge")).to_have_text("rolled-back")
    all_get(shop, "web", "orders", 503)


def start_canary_of(shop, subset):
    shop.api("PUT", "config", CANARY | {"ServiceSubset": subset, "StableSubset": "v1"})
    eventually(lambda: shown_canary(shop)["Weight"] == 25, "the canary takes its first step")


@pytest.mark.parametrize("action", ["Promote", "Abort"])
def test_dialog_for_v2_leaves_alone_the_v3_that_began_meanwhile(tab, shop, enter, canary, action):
    resolver = ENTRIES[1]
    shop.api("PUT", "config", resolver | {"Subsets": resolver["Subsets"] | {"v3": resolver["Subsets"]["v2"]}})
    enter(CANARY_TAB)
    button(tab, action).click()
    shop.api("PUT", "mesh/canary/abort/orders")
    start_canary_of(shop, "v3")
    dialog = tab.get_by_role("dialog", name=f"{action} v2 of orders")
    button(dialog, action).click()
    expect(dialog.get_by_role("alert")).to_contain_text("nothing was done")
    assert (shown_canary(shop)["Status"]["Phase"], shown_canary(shop)["Weight"]) == ("running", 25)


def test_abort_holds_although_its_canary_has_moved_on(tab, shop, enter, canary):
    enter(CANARY_TAB)
    button(tab, "Abort").click()
    shop.api("PUT", "mesh/canary/pause/orders")
    submit(tab, "Abort")
    expect(tab.locator("main .badge")).to_have_text("aborted")


@pytest.mark.parametrize(("opener", "action"), [("Edit", "Save"), ("Delete", "Delete")])
def test_dialog_leaves_alone_a_policy_that_changed_meanwhile(tab, shop, enter, opener, action):
    policy = shop.api("PUT", "acl/policy", {"Name": opener})
    route = f"acl/policy/{policy['ID']}"
    enter(f"access?tab=policies&id={policy['ID']}")
    button(tab, opener).click()
    dialog = tab.get_by_role("dialog", name=f"{opener} the policy {opener}")
    expect(dialog).to_be_visible()
    changed = shop.api("PUT", route, policy | {"Description": "newer"})
    button(dialog, action).click()
    expect(dialog.get_by_role("alert")).to_contain_text("nothing was done")
    assert shop.api("GET", route) == changed


def test_editor_follows_the_undo_of_a_watch(tab, shop, enter):
    all_get(shop, "web", "catalog", 200)
    resolver = {
        "Kind": "service-resolver",
        "Name": "catalog",
        "DefaultSubset": "v1",
        "Subsets": {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v9")},
    }
    shop.api("PUT", "config", resolver)
    enter("config?kind=service-resolver&name=catalog")
    editor = tab.get_by_label("Entry as HCL or JSON")
    before = editor.input_value()
    editor.fill(re.sub(r'(DefaultSubset *= )"v1"', r'\1"v9"', before))
    button(tab, "Show plan").click()
    tab.get_by_role("dialog", name="Plan for service-resolver catalog").get_by_label("Undo if").check()
    submit(tab, "Save")
    expect(tab.locator("#toasts")).to_contain_text("its watch may still undo it")
    expect(tab.locator("#page .notice")).to_contain_text("was undone by its watch")
    expect(editor).to_have_value(before)
    tab.get_by_role("table", name="History").get_by_role("button").first.click()
    expect(tab.get_by_role("dialog")).to_contain_text("which its watch undid for doing harm")
    assert_accessible(tab)
    all_get(shop, "web", "catalog", 200)


def test_deleted_entry_keeps_its_history_and_only_a_possible_undo_is_offered(tab, shop, enter):
    shop.intend("orders", "payments", Action="allow", Description="overtaken")
    shop.intend("orders", "payments", Action="allow", Description="last")
    enter("config?kind=service-intentions&name=payments")
    button(tab, "Delete").click()
    plan = tab.get_by_role("dialog", name="Delete service-intentions payments")
    expect(plan).to_contain_text(re.compile(r"orders → payments: [\d,]+ calls?.* would be denied"))
    assert_accessible(tab)
    submit(tab, "Delete")
    all_get(shop, "orders", "payments", 403)
    visit(tab, shop.ui + "config")
    tab.get_by_role("link", name="delete service-intentions/payments").click()
    expect(tab.locator("#page .notice")).to_contain_text("This entry is deleted")
    changes = tab.get_by_role("table", name="History").get_by_role("button")
    changes.nth(2).click()
    expect(tab.get_by_role("dialog")).to_contain_text("cannot be undone")
    expect(button(tab, "Undo")).to_have_count(0)
    submit(tab, "Close")
    changes.first.click()
    submit(tab, "Undo")
    expect(tab.get_by_label("Entry as HCL or JSON")).to_have_value(re.compile("last"))
    all_get(shop, "orders", "payments", 200)


def test_a_deny_that_blocks_nothing_is_no_success(tab, shop, enter):
    enter("config?kind=service-intentions&name=payments")
    sources = [
        {"Name": "orders", "Action": "allow"},
        *({"Name": it, "Action": "deny"} for it in ("*", "ordres")),
    ]
    entry = {"Kind": "service-intentions", "Name": "payments", "Sources": sources}
    tab.get_by_label("Entry as HCL or JSON").fill(json.dumps(entry))
    button(tab, "Show plan").click()
    doubts = re.compile(
        r"no service ordres is registered \(did you mean orders.*orders may still call payments"
    )
    expect(tab.get_by_role("dialog")).to_contain_text(doubts)
    submit(tab, "Save")
    expect(tab.locator("#toasts .warn").last).to_contain_text(doubts)
    expect(tab.locator("#toasts .good")).to_have_count(0)
    all_get(shop, "orders", "payments", 200)


def test_an_unconfirmed_deny_shows_to_colleagues_but_not_after_the_sign_out(
    browser, tab, shop, enter, monkeypatch
):
    monkeypatch.setitem(CALLS, "archive", {})
    shop.intend("web", "archive", Action="allow")
    shop.add("archive", 1, free_port())
    archive = shop.members.pop("archive-1")
    eventually(archive.is_ready, "the sidecar is ready", child=archive.sidecar)
    shop.mesh.kill(archive.sidecar)
    enter("intentions?source=web&destination=archive")
    tab.get_by_label("Action").select_option("deny")
    submit(tab, "Save")
    expect(tab.locator("#unconfirmed .notice")).to_have_text(
        [re.compile("Saved web → archive, but .*archive-1")]
    )
    with tab.expect_event("load"):
        button(tab, "Sign out").click()
    expect(button(tab.locator("#account"), "Sign in")).to_be_visible()
    assert tab.evaluate("() => JSON.stringify(localStorage)") == "{}"
    expect(tab.locator("#unconfirmed")).to_be_empty()
    with checked_tab(browser) as other:
        visit(other, shop.ui + "keys")
        sign_in(
            other, shop.token_with('service "archive" { policy = "read" } node_prefix "" { policy = "read" }')
        )
        expect(other.locator("#unconfirmed")).to_contain_text(re.compile("not confirmed.*archive-1"))
        shop.api("PUT", "agent/service/deregister/archive-1")
        expect(other.locator("#unconfirmed")).to_be_empty()
    shop.api("DELETE", "config/service-intentions/archive")


def test_deletion_that_must_fail_is_not_offered(tab, shop, enter):
    splits = [{"Weight": 100, "ServiceSubset": "v1"}]
    shop.api("PUT", "config", {"Kind": "service-splitter", "Name": "orders", "Splits": splits})
    enter("config?kind=service-resolver&name=orders")
    expect(tab.locator("main")).to_contain_text("It cannot be deleted")
    expect(button(tab, "Delete")).to_have_count(0)
    shop.api("DELETE", "config/service-splitter/orders")
    visit(tab, shop.ui + f"access?id={shop.api('GET', 'acl/token/self')['AccessorID']}")
    expect(tab.locator("main")).to_contain_text("It cannot be deleted")
    expect(button(tab, "Delete")).to_have_count(0)


def test_matrix_names_the_folder_and_a_cell_opens_as_it_decides(tab, shop, enter):
    reads = [{"Action": "allow", "HTTP": {"PathPrefix": "/items"}}]
    entry = {"Kind": "service-intentions", "Name": "stock", "Sources": [{"Name": "*", "Permissions": reads}]}
    shop.api("PUT", "mesh/apply", {"Entries": [entry], "Owner": "git"})
    enter("intentions")
    expect(tab.get_by_role("columnheader", name="stock")).to_contain_text("owned by git")
    tab.get_by_role("button", name="catalog → stock: by request").click()
    expect(tab.get_by_role("dialog")).to_contain_text("git applies this from a folder")
    assert_accessible(tab)
    submit(tab, "Save")
    expect(tab.locator("#toasts")).to_contain_text("Saved")
    assert [shop.call("catalog", "stock", path) for path in ("/items", "/admin")] == [200, 403]


def test_tap_says_that_its_filter_cannot_match(tab, shop, enter):
    enter("service?name=stock&tab=tap&source=katalog")
    button(tab, "Start tap").click()
    expect(tab.get_by_text("Listening to 1 sidecar.")).to_be_visible()
    expect(tab.locator("#page .notice")).to_contain_text("no service named katalog")
    tab.get_by_label("Caller").fill("catalog")
    button(tab, "Start tap").click()
    expect(tab.get_by_role("row", name="catalog → stock").first).to_be_visible()
    expect(tab.locator("#page .notice")).to_have_count(0)


def test_tap_names_a_grpc_status(tab, enter):
    line = '{"time": 1, "destination": "stock", "outcome": "failed", "grpc_status": 14}\n'
    tab.route("**/v1/mesh/tap/*", lambda route: route.fulfill(body=line))
    enter("service?name=stock&tab=tap")
    button(tab, "Start tap").click()
    expect(tab.get_by_role("cell", name="gRPC UNAVAILABLE")).to_be_visible()


@pytest.mark.parametrize("query", ["at=yesterday", "window=long"])
def test_bad_time_leads_back_to_the_live_view(tab, enter, query):
    enter(f"mesh?focus=stock&{query}")
    tab.get_by_role("link", name="Show the live view").click()
    expect(tab.get_by_role("button", name="catalog → stock")).not_to_have_count(0)
    assert tab.url.endswith("mesh?focus=stock")


@pytest.mark.parametrize(
    ("page", "opener", "action", "label", "text"),
    [
        ("access", "New token", "Create", "Lifetime", "soon"),
        ("access", "New token", "Create", "Lifetime", "100h"),
        ("access", "New token", "Create", "Service identities", "a/b"),
        ("ca", "Edit settings", "Save", "Leaf lifetime", "1s"),
        ("ca", "Edit settings", "Save", "Root lifetime", "soon"),
        ("ca", "Edit settings", "Save", "Signatures per second", "-1"),
        ("peers", "Invite a peer", "Create token", "Peer name", "a b"),
        *(
            ("service?name=stock&tab=experiments", "Start experiment", "Start", label, text)
            for label, text in [("HTTP status", "7"), ("Delay", "x"), ("Stop if", "x"), ("Caller", "a b")]
        ),
    ],
)
def test_refusal_names_the_field_of_the_form(tab, enter, page, opener, action, label, text):
    enter(page)
    button(tab, opener).click()
    dialog = tab.get_by_role("dialog")
    dialog.get_by_label(label, exact=True).fill(text)
    button(dialog, action).click()
    expect(dialog.get_by_role("alert")).not_to_be_empty()
    assert label.lower() in dialog.get_by_role("alert").inner_text().lower()


def test_services_sort_by_severity_and_their_tables_fit_1280_pixels(tab, shop, enter, maintain):
    maintain("shipping-1")
    shop.intend("web", "catalog", Action="deny")
    start_fault(shop, "payments")
    tab.set_viewport_size({"width": 1280, "height": 720})
    enter("services?sort=State")
    expect(tab.locator("tbody .badge")).to_contain_text(["down", "failing", "denied", "ok"])
    for page in "services", "service?name=orders", "sidecars", "mesh?table=true":
        visit(tab, shop.ui + page)
        excess = tab.locator(".table").evaluate_all(EXCESS_WIDTHS)
        assert set(excess) == {0}, page
        assert_accessible(tab)


def test_ended_session_clears_an_editor_and_its_dialog(tab, shop, enter):
    shop.api("PUT", "kv/password", "hunter2")
    secret = shop.token_with('key_prefix "" { policy = "write" }')
    enter("keys?key=password", secret)
    button(tab, "Delete").click()
    (token,) = (row for row in shop.api("GET", "acl/tokens") if row["SecretID"] == secret)
    expect(tab.locator("#account")).to_contain_text(token["AccessorID"][:8])
    shop.api("DELETE", f"acl/token/{token['AccessorID']}")
    expect(tab.locator("main")).to_contain_text("Your session is no longer valid")
    expect(tab.get_by_role("dialog")).to_have_count(0)
    assert "hunter2" not in tab.content()
    assert token["AccessorID"][:8] not in tab.content()
