"""docs/reference/memory.md gives the limits that the sidecar has."""

from tests.tidy.memory_page import PAGE, TEXT


def test_the_page_is_of_today_s_constants() -> None:
    assert PAGE.read_text() == TEXT, "run: python -m tests.tidy.memory_page"
