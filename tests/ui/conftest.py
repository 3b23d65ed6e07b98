"""Chromium for the tests of the web UI."""

import pytest

from bench.chromium import chromium
from tests.support.plugins import external_programs
from tests.ui.browser import checked_tab


@pytest.fixture(scope="module")  # Playwright holds the thread's event loop, which other modules need
def browser():
    with chromium(external_programs.require("chromium")) as running:
        yield running


@pytest.fixture
def tab(browser):
    with checked_tab(browser) as page:
        yield page
