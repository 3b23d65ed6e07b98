"""Every command follows the conventions of docs/reference/cli.md."""

import fnmatch
import re

import click

from tools.command_tree import leaves, shown_options
from weft.kernel.durations import parse_duration_s
from weft_cli.program import TASKS, run
from weft_cli.views.option_groups import TOPICS

WITH_ALIASES = leaves()
COMMANDS = {path: it.command for path, it in WITH_ALIASES.items() if not it.command.hidden}
OPTIONS = {f"{path} {it.opts[0]}": it for path, command in COMMANDS.items() for it in shown_options(command)}


def ending(names, pattern):
    return {it for it in names if re.search(f"({pattern})$", it)}


def test_command_verbs_have_no_synonyms_except_for_keys_and_machines():
    found = ending(COMMANDS, " (get|show|put|set|add|edit|revoke|remove|rm|ls|config)")
    assert found == {"kv get", "kv put", "machine add", "machine remove"}  # the latter edit a list
    assert {"kv read", "kv write"} < WITH_ALIASES.keys()


def test_flags_have_no_synonyms():
    assert not ending(OPTIONS, " --(output|directory|folder|duration|wait|follow|json|kind|ca|key)")


def test_commands_have_counterparts_like_start_and_stop():
    paths = COMMANDS.keys() - {"status"}  # `weft status` shows the one cluster, so there is nothing to list
    for verb, partner in (
        ("delete", "list"),
        ("status", "list"),
        ("start", "stop"),
        ("set-config", "get-config"),
    ):
        assert {it.removesuffix(verb) + partner for it in ending(paths, verb)} < WITH_ALIASES.keys()


def test_each_acl_object_has_create_read_update_delete_and_list_commands():
    for path in ending(COMMANDS, "^acl .* create"):
        assert {path.replace("create", it) for it in ("read", "update", "delete", "list")} < COMMANDS.keys()


def test_command_target_is_positional_argument():
    for path in ending(COMMANDS, " (read|update|delete|status|stop|on|off)"):
        assert any(isinstance(it, click.Argument) for it in COMMANDS[path].params), path
        assert not any(it.required for it in shown_options(COMMANDS[path])), path


def test_list_and_status_need_no_argument():
    for path in ending(COMMANDS, " (list|status)"):
        assert not any(it.required for it in COMMANDS[path].params), path


def test_format_options_offer_text_and_json():
    for name in ending(OPTIONS, " --format"):
        assert tuple(OPTIONS[name].type.choices[:2]) in (("text", "json"), ("json",)), name


def test_percent_options_accept_percent_sign():
    for name in ending(OPTIONS, "percent|error-rate|xx-rate"):
        assert OPTIONS[name].type("10%") == OPTIONS[name].type("10") == 10, name


def test_time_options_use_duration_syntax():
    for name in ending(OPTIONS, "-(timeout|ttl|interval|after|time|window|-for)"):
        option = OPTIONS[name]
        assert (option.metavar, option.type) == ("DURATION", click.STRING), name
        if option.show_default:
            parse_duration_s(option.default)


def test_file_dir_and_port_options_have_matching_metavar():
    for word in ("file", "dir", "port"):
        assert not [
            it
            for it in ending(OPTIONS, f"-{word}")
            if OPTIONS[it].metavar.removeprefix("[NAME=]") != word.upper()
        ]


def test_each_command_and_flag_has_help():
    assert not [name for name, it in (COMMANDS | OPTIONS).items() if not it.help]


def test_help_groups_the_commands_by_task(capsys):
    assert run(["--help"]) == 0
    sections = dict(re.findall(r"^(\w.*):\n((?: .*\n)+)", capsys.readouterr().out, re.M))
    for task, names in TASKS.items():
        assert re.findall(r"^  (\S+)", sections[task], re.M) == list(names)


def help_sections(path):
    """The flags under each heading of a command's help."""
    text = WITH_ALIASES[path].get_help()
    sections = re.findall(r"^(\w.*):\n((?: .*\n?)+)", text, re.M)
    return {heading: re.findall(r"^  (?:-\w, )?(--[\w-]+)", rows, re.M) for heading, rows in sections}


def test_help_shows_each_option_once_and_at_most_15_under_a_heading():
    for path, command in COMMANDS.items():
        groups = help_sections(path).values()
        flags = [next(flag for flag in it.opts if flag.startswith("--")) for it in shown_options(command)]
        assert sorted(flag for it in groups for flag in it) == sorted([*flags, "--help"]), path
        assert max(map(len, groups)) <= 15, f"{path}: give it cls=GroupedCommand, or its flags a topic"


def test_long_help_begins_with_the_usual_options():
    (first, usual), *topics = help_sections("dev").items()
    assert (first, usual[:2]) == ("Options", ["--data-dir", "--http-port"])
    assert "--dns-port" in dict(topics)["DNS"]


def test_each_pattern_of_a_topic_matches_a_flag():
    flags = [it.opts[0] for it in OPTIONS.values()]
    assert not [it for it in " ".join(TOPICS.values()).split() if not fnmatch.filter(flags, it)]
