"""The commands that the pages and `--help` show."""

import re
from pathlib import Path

import click

from tests.support.sources import PROJECT
from weft_cli.program import root

PAGES = [
    *(PROJECT / f"{name}.md" for name in ("README", "ARCHITECTURE", "CONTRIBUTING", "SECURITY", "CHANGELOG")),
    *sorted((PROJECT / "docs").rglob("*.md")),
    PROJECT / "cluster-compose" / "README.md",
    PROJECT / "tests" / "FEATURES.md",
    PROJECT / "tests" / "proving" / "README.md",
]
PASTED = {
    PROJECT / "docs" / "getting-started.md",
    *(PROJECT / "docs" / "tutorials").glob("*.md"),
    *(PROJECT / "docs" / "run").glob("*.md"),
}
"""Their commands need their own mesh. `test_getting_started.py` and `test_run_weft.py` run them there."""
WEFT = re.compile(r"^\s*(?:\$ )?(?:\.venv/bin/)?(weft (?:'[^'\n]*'|[^'|>&#\n])*)", re.M)


def blocks(page: Path) -> str:
    """What a reader may type: indented blocks, and fenced ones in a shell's language."""
    text = page.read_text()
    fenced = re.findall(r"^```(?:bash|console|sh)\n(.*?)^```", text, re.M | re.S)
    indented = re.findall(r"(?:^    .*\n)+", text, re.M)
    return "\n".join([*fenced, *indented])


def commands(text: str) -> list[str]:
    """Each `weft ...` of a text, on one line."""
    return [" ".join(it.split()) for it in WEFT.findall(re.sub(r"\\\n\s*", " ", text))]


def examples() -> list[str]:
    """Each command once: those of the pages that no test pastes, then those of `--help`."""
    shown = [text for page in PAGES if page not in PASTED for text in commands(blocks(page))]
    return list(dict.fromkeys([*shown, *_helped(root, click.Context(root, info_name="weft"))]))


def _helped(command: click.Command, context: click.Context) -> list[str]:
    found = commands(command.epilog or "")
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            one = command.get_command(context, name)
            assert one is not None
            found += _helped(one, click.Context(one, context, info_name=name))
    return found
