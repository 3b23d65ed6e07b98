"""Drives the web UI in a real Chromium."""

from collections.abc import Iterator
from contextlib import contextmanager

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Locator, Page, expect

WAIT_MS = 60_000  # on a busy machine
PHONE = {"width": 400, "height": 800}
HOSTILE = """"'><img src=x onerror=alert(1)><script>alert(2)</script>&amp;${3}"""
_REPORT_CSP = "addEventListener('securitypolicyviolation', (it) => reportError(Error(it.violatedDirective)))"

expect.set_options(timeout=WAIT_MS)


@contextmanager
def checked_tab(browser: Browser, **options) -> Iterator[Page]:
    """A tab with its own cookies and cache. Fails on a script error or a violation of the CSP."""
    with browser.new_context(viewport={"width": 1440, "height": 860}, **options) as context:
        problems = []
        context.set_default_timeout(WAIT_MS)
        context.add_init_script(_REPORT_CSP)
        context.on("weberror", lambda it: problems.append(it.error.stack or it.error.message))
        yield context.new_page()
        assert not problems, problems


def wait_until_drawn(tab: Page) -> None:
    tab.wait_for_selector("main[aria-busy=false]")


def visit(tab: Page, url: str) -> None:
    tab.goto(url)
    wait_until_drawn(tab)


def sign_in(tab: Page, token: str) -> None:
    """Signs in on the page that is open, by the side bar."""
    tab.locator("#account").get_by_role("button", name="Sign in").click()
    secret = tab.locator("dialog input[type=password]")
    secret.fill(token)
    with tab.expect_event("load"):
        secret.press("Enter")
    wait_until_drawn(tab)


def assert_accessible(tab: Page) -> None:
    """Runs axe's default rules in the light theme, and its contrast rules in the dark theme."""
    for theme, rules in ("dark", {"runOnly": ["color-contrast", "link-in-text-block"]}), ("light", {}):
        tab.emulate_media(color_scheme=theme)
        found = Axe().run(tab, options={"resultTypes": ["violations"], "preload": 0, **rules})
        assert not found.violations_count, f"{tab.url} ({theme}): {found.generate_report()}"


def assert_fits_width(element: Locator) -> None:
    """Fails if one must scroll sideways to see all of it."""
    expect(element).to_be_visible()
    right = element.evaluate("(element) => element.getBoundingClientRect().right")
    assert right <= element.page.viewport_size["width"]


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def submit(tab, name):
    button(tab.get_by_role("dialog"), name).click()
    expect(tab.get_by_role("dialog")).to_have_count(0)


def save_after_preview(tab):
    """Saves an intention, and so accepts what its preview shows."""
    expect(tab.get_by_role("dialog")).to_contain_text("Based on the calls since")
    submit(tab, "Save")
