"""The UI decides by an error's code, whatever its text."""

from tests.support.real_processes.dev import running_dev
from tests.ui.browser import visit


def test_everything_is_allowed_when_acls_are_off(tab):
    def reword(route):
        route.fulfill(response=route.fetch(), body="quite other words")

    with running_dev() as dev:
        tab.route("**/v1/internal/acl/authorize", reword)
        with tab.expect_response("**/v1/internal/acl/authorize"):
            visit(tab, f"http://{dev.http}/ui/keys")
        tab.get_by_role("button", name="New key").wait_for()
