"""docs/reference/flags.md leads to every flag, and has the variables that code reads without click."""

import re

from tests.support.sources import sources
from tools.command_tree import leaves, shown_options
from tools.pages.flags import render

READ = re.compile(
    r'(?:environ(?:ment)?(?:\.get\(|\.setdefault\(|\[)|getenv\(|VARIABLE = |(?="WEFT_|"CONSUL_))'
    r'"([A-Z_]*[A-Z])"'
)


def test_page_lists_every_environment_variable_in_code() -> None:
    named = {name for source in sources() for name in READ.findall(source.text)}
    assert {"WEFT_PLAIN", "NOTIFY_SOCKET"} < named
    missing = named - set(re.findall(r"`(\w+)`", render()))
    assert not missing, "add these to OTHER_VARIABLES in tools/pages/flags.py"


def test_each_command_leads_to_exactly_its_own_flags() -> None:
    sections = dict(re.findall(r"^### (.*)\n((?:[^#].*\n|\n)*)", render().replace("\n\n", "\n"), re.M))
    in_table = re.compile(r"^\| `(-[\w-]+)", re.M)
    for path, context in leaves().items():
        if context.command.hidden:
            continue
        section = sections[f"weft {path}"]
        found = in_table.findall(section)
        for title, flags in re.findall(r"\[([^]]+)\]\(#[a-z-]+\): ([^.]+)\.", section):
            found += in_table.findall(sections[title]) if flags == "all" else re.findall("`(.+?)`", flags)
        assert sorted(found) == sorted(it.opts[0] for it in shown_options(context.command)), path
