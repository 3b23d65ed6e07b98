"""The spellings of the previous release still work."""

import click
import pytest

from tests.support.real_processes.released import RELEASED_COMMANDS
from tools.command_tree import leaves
from weft_cli.options.aliases import FlagAlias
from weft_cli.program import run

COMMANDS = leaves()

BLANKET_OVERRIDES = {"--accept-widening", "--accept-wider-access", "--inherit"}  # the changelog has the step


@pytest.mark.parametrize("path", sorted(RELEASED_COMMANDS))
def test_flags_and_arguments_from_previous_release_still_parse(path, monkeypatch):
    context = COMMANDS[path]
    words = [it for it in RELEASED_COMMANDS[path].split() if it not in BLANKET_OVERRIDES]
    for it in context.command.params:  # X is no file, port or duration
        if not isinstance(it, FlagAlias):
            monkeypatch.setattr(it, "callback", None)
            if not isinstance(it.type, click.Choice) and not it.secondary_opts:
                monkeypatch.setattr(it, "type", click.UNPROCESSED)

    def spellings(word):
        flag, equals, values = word.removesuffix("!").partition("=")
        return [flag + equals + it for it in values.split("|")]

    def parse(flags, count):
        given = [it for it in context.command.params if isinstance(it, click.Argument)][:count]
        assert len(given) == count
        values = [getattr(it.type, "choices", "X")[0] for it in given]
        parsed = context.command.make_context(path, [*flags, *values], context.parent)
        assert not [it for it in given if "--" in str(parsed.params[it.name])]

    flags, arguments = [it for it in words if it[0] == "-"], [it for it in words if it[0] != "-"]
    parse([spellings(it)[0] for it in flags if it[-1] == "!"], sum(it[-1] == "!" for it in arguments))
    parse([each for it in flags for each in spellings(it)], len(arguments))


@pytest.mark.parametrize(
    ("path", "old", "new"),
    [
        ("config read", "--name b --kind a", "a b"),
        ("config list", "--kind a", "a"),
        ("chaos start", "a --percent 10", "a --percent 10%"),
        ("debug", "--duration 1m --output a", "--for 60s --out a"),
        ("drain", "a --wait 0s", "a --drain-timeout 0s"),
        ("run", "--drain-timeout 90 --stop-timeout 0.5 a", "--drain-timeout 1m30s --stop-timeout 500ms a"),
        ("tls cert create", "--ca a --key b", "--ca-file a --key-file b"),
    ],
)
def test_old_and_new_flag_spellings_parse_equally(path, old, new):
    def parsed(line):
        return COMMANDS[path].command.make_context(path, line.split()).params | {"api": None}

    assert parsed(old) == parsed(new)


def test_name_given_as_argument_and_flag_is_rejected(fake, capsys):
    assert run(["config", "delete", "service-router", "a", "--name", "b"]) == 2
    assert "--name is an alias of NAME" in capsys.readouterr().err
    assert fake.asked == []


@pytest.mark.parametrize("verb", ["put", "write"])
def test_an_alias_runs_its_command(fake, verb):
    fake.answers(True)
    assert run(["kv", verb, "a", "b"]) == 0
    assert fake.asked[-1].startswith("PUT /v1/kv/a")


@pytest.mark.parametrize(("path", "alias"), [("canary", "stop "), ("config read", "--kind")])
def test_aliases_are_hidden_from_help(path, alias, capsys):
    assert run([*path.split(), "--help"]) == 0
    assert alias not in capsys.readouterr().out
