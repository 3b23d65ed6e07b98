"""The files that a guide tells its reader to write, so that tests run what the page gives."""

import re

from tests.support.sources import PROJECT

GUIDES = PROJECT / "docs" / "guides"


def file(guide: str, name: str) -> str:
    """The first fenced block after the page first says `name`, in backquotes."""
    page = (GUIDES / f"{guide}.md").read_text()
    found = re.search(rf"`{re.escape(name)}`.*?^```\w*\n(.*?)^```", page, re.M | re.S)
    assert found, f"docs/guides/{guide}.md does not give {name}"
    return found[1]


def command(guide: str, beginning: str) -> list[str]:
    """The words after `weft` of the page's first command that begins so."""
    page = (GUIDES / f"{guide}.md").read_text()
    found = re.search(rf"^ *weft ({re.escape(beginning)}.*)", page, re.M)
    assert found, f"docs/guides/{guide}.md does not give weft {beginning}"
    return found[1].split()


def policies() -> dict[str, str]:
    """The files that the guides' commands read rules from, by their names."""
    return {
        name: file(page.stem, name)
        for page in GUIDES.glob("*.md")
        for name in re.findall(r"--rules-file ([\w-]+\.hcl)", page.read_text())
    }
