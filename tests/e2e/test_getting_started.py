"""The README, Getting started and the tutorials print what their pages show, and leave nothing running."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.doc_runner import STEP, Reader, Step, steps
from tests.support.sources import PROJECT

TUTORIALS = sorted({it.stem for it in (PROJECT / "docs" / "tutorials").glob("*.md")} - {"README"})
ZSH = pytest.param("zsh", marks=pytest.mark.peer("zsh"))
LONG_ZSH = pytest.param("zsh", marks=[pytest.mark.peer("zsh"), pytest.mark.long])


@pytest.fixture
def reader(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Reader]:
    with contextlib.closing(Reader(tmp_path, getattr(request, "param", "bash"))) as reader:
        yield reader


@pytest.mark.peer("curl")
@pytest.mark.parametrize("reader", ["bash", ZSH], indirect=True)
def test_readme_denies_a_call_and_then_allows_it(reader: Reader) -> None:
    text = (PROJECT / "README.md").read_text()
    (block,) = STEP.finditer(text)
    dev, orders, web = block["typed"].splitlines()
    allow, status = re.search(r"`(.*?)` allows the call.*?`(.*?)`", text).groups()
    deny, stop = re.search(r"`(.*?)` denies it again.*?`(.*?)` stops", text).groups()
    lines = [(dev, ""), (orders, ""), (web, block["shown"]), (allow, None), (web, f"HTTP/1.1 {status}\n…")]
    lines += [(deny, None), (web, block["shown"]), (stop, None)]
    reader.follow(*(Step("README.md", *it) for it in lines))
    reader.check_that_nothing_runs()


@pytest.mark.peer("curl")
@pytest.mark.parametrize("reader", ["bash", LONG_ZSH], indirect=True)
def test_getting_started_commands_work(reader: Reader) -> None:
    *first, stop = steps("getting-started.md")
    (link,) = re.findall(r"<(http://.*?)>", (PROJECT / "docs" / "getting-started.md").read_text())
    reader.follow(*first, Step("the link to the UI", f"curl -fsS {link}", "…<title>Weft…"), stop)
    reader.check_that_nothing_runs()


@pytest.mark.peer("curl")
@pytest.mark.parametrize("name", TUTORIALS)
@pytest.mark.parametrize("reader", ["bash", LONG_ZSH], indirect=True)
def test_tutorial_output_matches_page(reader: Reader, name: str) -> None:
    reader.follow(*steps("tutorials/README.md"), *steps(f"tutorials/{name}.md"))
    reader.check_that_nothing_runs()


@pytest.mark.parametrize(
    ("typed", "complaint"),
    [("echo 503", "the page shows"), ("echo 200; echo 200", "the page shows"), ("false; echo 200", "exited")],
)
def test_tutorial_runner_fails_when_output_differs_from_page(
    reader: Reader, typed: str, complaint: str
) -> None:
    with pytest.raises(AssertionError, match=complaint):
        reader.follow(Step("a page", typed, "200\n"))
