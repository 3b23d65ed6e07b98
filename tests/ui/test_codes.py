"""The UI decides by an error's code, whatever its text."""

from tests.support.browser import visit
from tests.support.dev import running_dev


def test_everything_is_allowed_when_acls_are_off(tab):
    def reword(route):
        route.fulfill(response=route.fetch(), body="quite other words")

    with running_dev() as dev:
        tab.route("**/v1/internal/acl/authorize", reword)
        with tab.expect_response("**/v1/internal/acl/authorize"):
            visit(tab, f"http://{dev.http}/ui/keys")
        tab.get_by_role("button", name="New key").wait_for()
