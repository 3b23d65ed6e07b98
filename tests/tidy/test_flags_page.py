"""docs/reference/flags.md has the variables that code reads without click."""

import re

from tests.support.sources import sources
from tools.pages.flags import render

READ = re.compile(
    r'(?:environ(?:ment)?(?:\.get\(|\.setdefault\(|\[)|getenv\(|VARIABLE = |(?="WEFT_|"CONSUL_))'
    r'"([A-Z_]*[A-Z])"'
)


def test_the_page_has_every_variable_that_the_code_names() -> None:
    named = {name for source in sources() for name in READ.findall(source.text)}
    assert {"WEFT_PLAIN", "NOTIFY_SOCKET"} < named
    missing = named - set(re.findall(r"`(\w+)`", render()))
    assert not missing, "add these to OTHER_VARIABLES in tools/pages/flags.py"
