"""Translates a command line of Consul into the arguments of the matching Weft command."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import click

ARGUMENT = "argument"  # marks a Consul flag whose value Weft takes as a positional argument
# flags that are accepted and ignored, because Weft asks for no client certificate
_NO_EFFECT = ("client-cert", "client-key")
_TENANTS = ("namespace", "partition", "ns")
_CONSULS_DEFAULTS = (("format", "pretty"), ("selector", ""))  # Weft spells these otherwise
_BOOLEANS = dict.fromkeys(("1", "t", "true"), True) | dict.fromkeys(("0", "f", "false"), False)


@dataclass(frozen=True, slots=True)
class CommandMapping:
    """How one Consul command maps to Weft's. `words` is the name of Weft's command, if it differs. `ignored`
    lists the switches that Weft ignores. `defaults` are the options that give Consul's default."""

    words: str = ""
    renamed: Mapping[str, str] = field(default_factory=dict)
    ignored: tuple[str, ...] = ()
    defaults: tuple[str, ...] = ()


_SAME = CommandMapping()
_META = ("meta",)  # Consul's -meta only adds Raft indexes to the output
_BY_NAME = {"name": ARGUMENT}
_BY_ID = {"id": ARGUMENT, "accessor-id": ARGUMENT}
COMMANDS: dict[str, CommandMapping] = {
    # Nomad's guides create their method so, and Nomad never renews a token.
    "acl auth-method create": CommandMapping(renamed=_BY_NAME, ignored=_META, defaults=("--max-token-ttl=",)),
    "acl auth-method delete": CommandMapping(renamed=_BY_NAME),
    "acl binding-rule create": CommandMapping(ignored=_META, defaults=("--selector=any",)),
    "acl binding-rule delete": CommandMapping(renamed=_BY_ID),
    "acl role create": CommandMapping(renamed=_BY_NAME | {"policy-name": "policy"}, ignored=_META),
    "acl token create": CommandMapping(
        renamed={"policy-name": "policy", "role-name": "role", "expires-ttl": "ttl"},
        ignored=("local", "meta"),
    ),
    "acl token delete": CommandMapping(renamed=_BY_ID, defaults=("--revoke-credentials",)),
    "acl token read": CommandMapping(renamed=_BY_ID, ignored=("self", "meta")),
    "connect envoy": CommandMapping(ignored=("omit-deprecated-tags", "enable-config-gen-logging")),
    **dict.fromkeys(("acl policy create", "acl policy read"), CommandMapping(ignored=_META)),
    **{
        f"acl {kind} list": CommandMapping(ignored=_META)
        for kind in ("auth-method", "binding-rule", "policy", "role", "token")
    },
    **{
        f"{group} {verb}".strip(): _SAME
        for group, verbs in {
            "": "login logout maint members reload version",
            "acl": "bootstrap",
            "acl policy": "delete",
            "acl role": "delete",
            "catalog": "datacenters nodes services",
            "config": "delete list read write",
            "connect ca": "get-config",
            "intention": "check create delete get list match",
            "kv": "delete export get import put",
            "operator autopilot": "get-config set-config state",
            "operator raft": "list-peers remove-peer transfer-leader",
            "services": "deregister register",
            "snapshot": "inspect restore save",
        }.items()
        for verb in verbs.split()
    },
}
_ALTERNATIVES = {
    "agent": "run `weft agent` or `weft server`",
    "connect proxy": "run `weft sidecar`",
    "debug": "run `weft debug`",
    "exec": "Weft runs no remote commands",
    "force-leave": "see `weft operator remove-agent`",
    "join": "see `weft join`",
    "leave": "stop the agent, or see `weft leave`",
    "lock": "Consul's own program works with a Weft agent",
    "peering": "see `weft peering`",
    "rtt": "Weft measures no round-trip times",
    "tls": "see `weft tls`",
    "watch": "Consul's own program works with a Weft agent",
}


class CommandLine(NamedTuple):
    """The arguments of Weft's command, and the datacenter that they are meant for, if one is named."""

    arguments: list[str]
    datacenter: str


def find_command(words: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Splits `words` into the command's name and the remaining words. Raises ClickException."""
    if words[0] in ("-v", "-version", "--version"):
        return "version", ()
    names = [" ".join(words[:count]) for count in (3, 2, 1) if count <= len(words)]
    for name in names:
        if name in COMMANDS:
            return name, words[name.count(" ") + 1 :]
    for name in names:
        if name in _ALTERNATIVES:
            raise click.ClickException(f"`consul {name}` is not a command of Weft: {_ALTERNATIVES[name]}")
        if near := sorted(
            full_name.removeprefix(f"{name} ") for full_name in COMMANDS if full_name.startswith(f"{name} ")
        ):
            raise click.ClickException(f"`consul {name}` supports only: {', '.join(near)}")
    raise click.ClickException(f"`consul {words[0][:40]}` is not a command of Weft; see: weft consul --help")


def translate_arguments(
    name: str, words: Sequence[str], switches: Mapping[str, bool], *, is_tls: bool, address: str
) -> CommandLine:
    """Translates the arguments `words` of the Consul command `name` into Weft's. Raises UsageError.
    `switches` maps each option of Weft's command to True if it takes no value. `is_tls` and `address` come
    from the environment."""
    spelling = COMMANDS[name]
    rest = list(words)
    options = list(spelling.defaults)
    arguments = []
    datacenter = ""
    for flag, value in _parse_flags(rest, spelling, switches):
        if flag in ("h", "help"):
            return CommandLine(["--help"], "")
        if flag in _TENANTS and value not in ("", "default"):
            raise click.UsageError(f"-{flag}: Weft supports only 'default'")
        if flag == ARGUMENT:
            arguments.append(value or "")
        elif flag == "http-addr":
            address = value or ""
        elif flag == "datacenter":
            datacenter = value or ""
        elif (flag, value) in _CONSULS_DEFAULTS:
            continue
        elif f"--{flag}" in switches:
            options.append(f"--{flag}" if value is None else f"--{flag}={value}")
    if address and "--http-addr" in switches:
        options.append(f"--http-addr={'https://' if is_tls and '://' not in address else ''}{address}")
    return CommandLine([*options, "--", *arguments, *rest], datacenter)


def _parse_flags(
    words: list[str], spelling: CommandMapping, switches: Mapping[str, bool]
) -> Iterator[tuple[str, str | None]]:
    """Pops the leading flags off `words`, as Go does. Yields (flag, value), or (flag, None) for a switch."""
    flags = dict.fromkeys((*_NO_EFFECT, *_TENANTS, "datacenter", "http-addr", ARGUMENT), False)
    # -stale is accepted and ignored, because a fresh read is always good enough.
    flags |= dict.fromkeys((*spelling.ignored, "stale", "h", "help"), True)
    flags |= {flag.removeprefix("--"): is_switch for flag, is_switch in switches.items()}
    while words and words[0].startswith("-") and words[0] != "-" and (word := words.pop(0)) != "--":
        name, equals, value = word.removeprefix("-").removeprefix("-").partition("=")
        flag = spelling.renamed.get(name, name)
        if flag not in flags or name == ARGUMENT:
            raise click.UsageError(f"unsupported flag -{name[:40]}")
        if not flags[flag]:
            if not equals and not words:
                raise click.UsageError(f"-{name} needs a value")
            yield flag, value if equals else words.pop(0)
        elif equals and value.lower() not in _BOOLEANS:
            raise click.UsageError(f"-{name} must be true or false")
        elif not equals or _BOOLEANS[value.lower()]:
            yield flag, None
