"""The UI calls a loss of access saved only once it is confirmed, in Chromium."""

from playwright.sync_api import expect

from tests.support.real_processes.dev import running_dev
from tests.ui.browser import assert_accessible, visit

SILENT = {"Kind": "proxy", "Name": "dc1/vm/y", "Reason": "its node is cut off", "Remedy": "weft operator"}


def test_an_unconfirmed_deny_stays_on_every_page_until_it_is_confirmed(tab):
    places = [SILENT]
    tab.route("**/v1/mesh/enforcement?service=y&*", lambda route: route.fulfill(json={"Unconfirmed": places}))
    with running_dev() as dev:
        for name in "xy":
            dev.register({"Name": name})
        visit(tab, f"http://{dev.http}/ui/intentions")
        tab.get_by_role("button", name="New intention").click()
        tab.get_by_label("Caller", exact=True).fill("x")
        tab.get_by_label("Destination", exact=True).fill("y")
        tab.get_by_label("Action").select_option("deny")
        tab.get_by_role("button", name="Save").click()
        expect(tab.locator("#unconfirmed")).to_contain_text("dc1/vm/y")
        expect(tab.locator("#toasts")).not_to_contain_text("Saved")
        visit(tab, f"http://{dev.http}/ui/services")
        expect(tab.locator("#unconfirmed")).to_contain_text("Saved x → y, but not confirmed")
        assert_accessible(tab)
        places.clear()
        expect(tab.locator("#toasts")).to_contain_text("Saved x → y.")
        expect(tab.locator("#unconfirmed")).to_be_empty()


def test_a_deny_that_is_outranked_names_who_may_still_call(tab):
    with running_dev() as dev:
        dev.register({"Name": "x"})
        dev.intention("x", "y", "allow")
        visit(tab, f"http://{dev.http}/ui/intentions")
        tab.get_by_role("button", name="New intention").click()
        tab.get_by_label("Caller", exact=True).fill("x")
        tab.get_by_label("Destination", exact=True).fill("*")
        tab.get_by_label("Action").select_option("deny")
        expect(tab.get_by_role("dialog")).to_contain_text("x may still call y")
        tab.get_by_role("button", name="Save").click()
        expect(tab.locator("#toasts")).to_have_text("Saved x → *, but x may still call y.")
