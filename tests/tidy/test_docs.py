"""The pages for people say nothing that is not there: links, targets, commands, flags, files."""

import ast
import importlib
import re
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import click
import grpc
import pytest

from sidecar.policy.local_replies import LOCAL_REPLIES, LocalReply
from tests.support.cases import for_each
from tests.support.manual.examples import PAGES, blocks, commands
from tests.support.sources import PROJECT, sources
from weft.api_client import cluster_store
from weft_cli.client import api_options
from weft_cli.program import COMMANDS, root

LINK = re.compile(r"\]\((?!https?://|#)([^)#]+)(?:#[^)]*)?\)")
SECTION_LINK = re.compile(r"\]\((?!https?://)([^)#]*)#([^)]+)\)")
MAKE = re.compile(r"\bmake ([a-z][a-z-]*)\b")
QUOTED = re.compile(r"`([^`\n]+)`")
IN_TREE = re.compile(
    r"(?:weft|weft_[a-z]+|registry|sidecar|ca|proto|examples|bench|tests|docs|\.ci)/[A-Za-z0-9_./-]*|[A-Z]+\.md|Makefile"
)
PYTHON_MODULE = re.compile(r"python -m ([a-z_.]+)")
SHELL_BLOCK = re.compile(r"^```(?:ba)?sh\n(.*?)^```", re.M | re.S)
# here-documents, quoted text, and an exit status
NOT_SHELL_SYNTAX = re.compile(r"""<<'?(\w+)'?.*?^\1$|'[^']*'|"(?:\\.|[^"\\])*"|\$\?""", re.M | re.S)
# Two kinds of replies are no LocalReply: an ingress's own answers, and the refusals of the HTTP/1.1 codec.
INGRESS_ANSWER = re.compile(r'\b(?:Answer|fixed)\(\s*(?:"(\w+)"|([A-Z_]+)),\s*(?:Response\((\d+))?')
STATUS_AND_REASON = re.compile(r'\b([45]\d\d)[:,] "([a-z_]+)"')


def named(page: Path) -> str:
    return str(page.relative_to(PROJECT))


@cache
def targets() -> set[str]:
    return set(re.findall(r"^([a-z-]+):", (PROJECT / "Makefile").read_text(), re.M))


@for_each(PAGES, named)
def test_link_targets_exist(page: Path) -> None:
    for link in LINK.findall(page.read_text()):
        assert (page.parent / link).exists(), f"{named(page)}: {link}"


@for_each(PAGES, named)
def test_links_to_sections_find_their_heading(page: Path) -> None:
    for link, anchor in SECTION_LINK.findall(page.read_text()):
        headings = re.findall(r"^##+ (.*)", (page.parent / (link or page.name)).read_text(), re.M)
        anchors = {re.sub(r"[^\w -]", "", it.lower()).replace(" ", "-") for it in headings}
        assert anchor in anchors, f"{named(page)}: {link}#{anchor}"


def test_the_manual_and_the_design_pages_each_have_a_complete_index() -> None:
    docs = PROJECT / "docs"
    design = set((docs / "design").glob("*.md"))
    for folder, pages in ((docs, set(docs.rglob("*.md")) - design), (docs / "design", design)):
        index = folder / "README.md"
        listed = {folder / link for link in LINK.findall(index.read_text())}
        assert pages - listed == {index}


@for_each(PAGES, named)
def test_make_targets_exist(page: Path) -> None:
    for target in MAKE.findall("\n".join(code(page))):
        assert target in targets(), f"{named(page)}: make {target}"


@for_each(PAGES, named)
def test_file_paths_mentioned_in_docs_exist(page: Path) -> None:
    for text in QUOTED.findall(page.read_text()):
        if IN_TREE.fullmatch(text):
            found = list(PROJECT.glob(text.rstrip("/"))) or list(PROJECT.glob(f"*/{text.rstrip('/')}"))
            assert found, f"{named(page)}: {text}"


@for_each(PAGES, named)
def test_weft_commands_parse(page: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api_options, "read_token", lambda _: "a-token")
    monkeypatch.setattr(cluster_store, "find", lambda _: cluster_store.Cluster(api_options.ADDRESS_DEFAULT))
    lines = commands(blocks(page))
    quoted = [text for text in QUOTED.findall(page.read_text()) if text.startswith("weft ")]
    for line in [*lines, *(text for text in quoted if "…" not in text and "<" not in text)]:
        parse(line, complete=line in lines)


@for_each(PAGES, named)
def test_python_modules_invoked_in_docs_exist(page: Path) -> None:
    for module in PYTHON_MODULE.findall(blocks(page)):
        path = PROJECT / module.replace(".", "/")
        ours = path.parts[len(PROJECT.parts)] in {entry.name for entry in PROJECT.iterdir()}
        assert not ours or path.is_dir() or path.with_suffix(".py").exists(), f"{named(page)}: {module}"


@for_each(PAGES, named)
def test_docs_never_install_weft_from_pypi(page: Path) -> None:
    assert not re.search(r"pip install( -\S+)* weft(\s|$)", blocks(page)), "the name there is not ours"


@for_each(PAGES, named)
def test_shell_lines_mean_the_same_in_zsh(page: Path) -> None:
    text = re.sub(r"^```(?!(?:ba)?sh\n|console\n)\w+\n.*?^```", "", page.read_text(), flags=re.M | re.S)
    typed = SHELL_BLOCK.findall(text)
    typed += re.findall(r"^(?:    |\$ )([a-z.].*)", SHELL_BLOCK.sub("", text), re.M)
    assert "jobs -p" not in text, "zsh prints whole commands there, so kill takes a port for a process id"
    for block in typed:
        unquoted = NOT_SHELL_SYNTAX.sub("x", block)
        assert not re.search(r"\S +# .*", unquoted), "at its prompt, zsh passes a comment on as arguments"
        assert not re.search(r"\S(\?|\[\w).*", unquoted), (
            "zsh refuses a pattern that matches no file: quote it"
        )


def test_the_readme_names_the_test_command_that_ci_runs() -> None:
    assert "make test" in code(PROJECT / "README.md")
    assert re.search(r"^as_reader make test ", (PROJECT / ".ci" / "minimal").read_text(), re.M)


def test_every_command_is_named_in_the_reference() -> None:
    text = (PROJECT / "docs" / "reference" / "flags.md").read_text()
    for name in COMMANDS:
        assert f"weft {name}" in text


def test_documented_local_reply_reasons_match_source_code() -> None:
    listed = [row[0].strip("`") for row in table_rows("reasons.md")]
    assert sorted(listed) == sorted({reason for reason, _, _ in proxy_replies()})


def test_documented_http_and_grpc_statuses_match_each_local_reply_reason() -> None:
    rows = {reason.strip("`"): cells for reason, *cells in table_rows("reasons.md")}
    grpc_names = {it.value[0]: it.name for it in grpc.StatusCode}
    for reason, http_status, grpc_status in proxy_replies():
        http_cell, grpc_cell, _cause, _remedy = rows[reason]
        assert http_status is None or str(http_status) in http_cell, reason
        assert grpc_status is None or grpc_cell.startswith(grpc_names[grpc_status]), reason


def test_documented_log_events_use_documented_log_level() -> None:
    text = "".join(it.text for it in sources())
    logged = set(re.findall(r'log\.(\w+)\(\s*"([^"]+)"', text))
    logged |= {("warning", it) for it in re.findall(r'log_throttled\(\s*[\w.]+,\s*"([^"]+)"', text)}
    for event, level, *_ in table_rows("logs.md", "Events"):
        assert (level, event.strip("`")) in logged


def table_rows(page: str, heading: str = "") -> list[list[str]]:
    """The cells of the rows that begin with a quoted name, on a reference page or in one section of it."""
    text = (PROJECT / "docs" / "reference" / page).read_text()
    if heading:
        text = text.split(f"# {heading}\n")[1].split("\n#")[0]
    rows = [row.split(" | ") for row in re.findall(r"^\| (`.*) \|$", text, re.M)]
    assert rows
    return rows


def proxy_replies() -> Iterator[tuple[str, int | None, int | None]]:
    """The reason, HTTP status and gRPC status of each reply of a proxy. None stands for no fixed status."""
    replies = list(LOCAL_REPLIES.values())
    for source in sources("sidecar"):
        text = source.text
        if not re.search(r"LocalReply|LOCAL_REPLIES|\bAnswer\b|x-weft-reason", text):
            continue
        constants = vars(importlib.import_module(source.name))
        for value in constants.values():
            values = value.values() if isinstance(value, dict) else [value]
            replies += [it for it in values if isinstance(it, LocalReply)]
        for literal, name, status in INGRESS_ANSWER.findall(text):
            yield literal or constants[name], int(status) if status else None, None
        for status, reason in STATUS_AND_REASON.findall(text):
            yield reason, int(status), None
    for reply in replies:
        yield reply.reason, reply.http_status, reply.grpc_status


def code(page: Path) -> list[str]:
    return [blocks(page), *QUOTED.findall(page.read_text())]


def parse(line: str, complete: bool) -> None:
    """Parses a `weft ...` line without running it; an incomplete one may lack arguments."""
    command: click.Command = root
    words = shlex.split(line)[1:]
    context = click.Context(root, info_name="weft")
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        found = command.get_command(context, words[0])
        assert found is not None, f"no command: {line}"
        command, context, words = found, click.Context(found, context, info_name=words[0]), words[1:]
    if isinstance(command, click.Group):
        assert words or not complete, f"a group, not a command: {line}"
        return
    try:
        command.make_context(command.name, words, parent=context.parent)
    except click.MissingParameter:
        assert not complete, f"parameters are missing: {line}"


def test_undocumented_log_events_put_their_cause_in_error_field() -> None:
    documented = {event.strip("`") for event, *_ in table_rows("logs.md", "Events")}
    decisions = {"canary updated", "chaos experiment ended"}  # their reason need not be a failure
    trees = (ast.parse(it.text) for it in sources() if "log." in it.text)
    others = {
        getattr(call.args[0], "value", "")
        for tree in trees
        for call in ast.walk(tree)
        if isinstance(call, ast.Call)
        and {it.arg for it in call.keywords} & {"reason", "why", "cause", "problem"}
        and ast.unparse(call.func).startswith("log.")
    }
    assert others - documented == decisions
