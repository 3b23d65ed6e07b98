"""The page of invariants and the tests' marks name the same rules."""

import re
from functools import cache

from tests.support.sources import PROJECT

PAGE = "docs/design/invariants.md"
ROW = re.compile(r"^\| `([a-z-]+)` \|", re.M)
MARK = re.compile(r'\bmark\.invariant\b(?:\("([^"]*)"\))?')  # a mark without a word gives ""


def stated() -> set[str]:
    return set(ROW.findall((PROJECT / PAGE).read_text()))


@cache
def marked() -> dict[str, str]:
    """Each word of a mark, with one of the files that use it."""
    files = (PROJECT / "tests").rglob("test_*.py")
    return {word: str(file) for file in files for word in MARK.findall(file.read_text())}


def test_each_invariant_has_a_test() -> None:
    assert stated()
    assert not stated() - marked().keys(), f"no test guards these rules of {PAGE}"


def test_each_mark_names_an_invariant() -> None:
    unknown = {word: marked()[word] for word in marked().keys() - stated()}
    assert not unknown, f"{PAGE} does not state these"
