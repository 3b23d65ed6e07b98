"""The same random files, read by hashicorp/hcl 1.0.0, which Consul uses, and by us."""

import json
import random
import subprocess
from pathlib import Path

import pytest

from tests.support.plugins.own_network import outside
from weft.formats.hcl import loads

pytestmark = [pytest.mark.system, pytest.mark.peer("go")]
FILES = 2000
PIECES = ["a", " ", "é", "$ ", "#", "//", "{", r"\n", r"\"", r"\\", r"\u00e9", r"\xc3\xa9", r"\101"]
PIECES += ["${a}", r'${f("x\n")}', "${a{b}c}"]


def string(draw):
    return '"' + "".join(draw.choices(PIECES, k=draw.randrange(4))) + '"'


def heredoc(draw):
    lines = draw.choices(["", "a", "  b", "    c", "\td", '  "\\n"', "  END."], k=draw.randrange(4))
    begin, end = draw.choice([("<<END", "END"), ("<<-END", "\tEND"), ("<<-END", "  END")])
    return "\n".join([begin, *lines, end, ""])


def item(draw, depth):
    """A key says its type, as a field of a definition does. There are few, so they repeat."""
    kind = draw.choice(["text", "doc", "whole", "real", "flag", "list", *["block", "named"] * (depth < 3)])
    key = draw.choice([kind, kind.title(), f'"{kind}"', f"{kind}-é.2"])
    if kind == "named":  # Go lists a block with a label under each spelling of its key
        key = key.lower()
    values = {
        "text": lambda: f"= {string(draw)}",
        "doc": lambda: f"= {heredoc(draw)}",
        "whole": lambda: "= " + draw.choice(["0", "80", "-3", "0600", "-017", "0x1F"]),
        "real": lambda: "= " + draw.choice(["1.5", "-0.25", "1e3", "2.5E-2", ".5", "3."]),
        "flag": lambda: "= " + draw.choice(["true", "false"]),
        "list": lambda: "= [" + "".join(f"{string(draw)},\n" for _ in range(draw.randrange(3))) + "]",
        "block": lambda: f"{draw.choice(['', '= '])}{{\n{body(draw, depth + 1)}}}",
        "named": lambda: f"{string(draw)} {{\n{body(draw, depth + 1)}}}",
    }
    return f"{key} {values[kind]()}" + draw.choice(["\n", ",\n", " # a\n", " // b\n", " /* c\n */\n"])


def body(draw, depth=0):
    return "".join(item(draw, depth) for _ in range(draw.randrange(1, 6)))


def leaves(value, path=(), found=None):
    """The plain values under each path, in order. Go has a list around every block, and we have none."""
    found = {} if found is None else found
    if isinstance(value, dict):
        for key, inner in value.items():
            leaves(inner, (*path, key), found)
    elif isinstance(value, list):
        for inner in value:
            leaves(inner, path, found)
    else:
        found.setdefault(path, []).append(value)
    return found


def test_parser_agrees_with_hashicorp_hcl():
    draw = random.Random(1)
    texts = [body(draw).replace("\n", draw.choice(["\n", "\r\n"])) for _ in range(FILES)]
    with outside():
        said = subprocess.check_output(
            ["go", "run", "."],
            cwd=Path(__file__).parent / "hcl",
            input=json.dumps(texts).encode(),
            timeout=600,
        )
    for text, theirs in zip(texts, json.loads(said), strict=True):
        assert leaves(loads(text)) == leaves(theirs), text
