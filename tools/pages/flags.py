"""Writes docs/reference/flags.md from the commands: `make pages`."""

import re
from collections.abc import Iterable, Iterator

import click

from release.version import PROJECT
from tools.command_tree import leaves, shown_options
from weft_cli.options.aliases import FlagAlias
from weft_cli.program import TASKS

PAGE = PROJECT / "docs" / "reference" / "flags.md"
INTRO = """\
# Flags and variables

This page lists every command, flag, alias and environment variable. [Command line](cli.md) explains the
conventions. Each command takes `--help` or `-h`. The flag `--version` prints Weft's version.

A flag overrides its variable, and a variable overrides `--config-file`. Of several variables, the first that
is set wins. A switch's variable is `true` or `false`. Spaces separate the values of a repeated flag, and
colons separate paths."""
OTHER_VARIABLES = {
    "WEFT_CA_KEY": "The operator's key itself, if no key file is named.",
    "WEFT_LOGIN_FILE": "The file in which `weft login` saves tokens.",
    "BROWSER": "The command with which `weft login` opens a browser. The default is the desktop's.",
    "DISPLAY WAYLAND_DISPLAY": "Without either, `weft login` on Linux uses the device flow.",
    "SSH_CONNECTION SSH_TTY": "With either, `weft login` uses the device flow.",
    "WEFT_PLAIN": "With `1`, the sidecar runs as plain Python even if it is compiled.",
    "WEFT_API WEFT_CONNECT": "Old names of `WEFT_HTTP_ADDR`. `weft run` and gateways read the first, and "
    "`weft sidecar` reads the second.",
    "CONSUL_HTTP_SSL": "With `true`, `weft consul` uses HTTPS for an address without a scheme.",
    "TMPDIR": "Where an ingress gateway buffers large bodies. The default is `/var/tmp`.",
    "RUNTIME_DIRECTORY": "systemd sets it. An agent or a server puts the units' local secrets there.",
    "XDG_STATE_HOME": "The base directory of the login file. The default is `~/.local/state`.",
    "XDG_RUNTIME_DIR": "The base directory for the files of `weft connect grpc`.",
    "https_proxy HTTPS_PROXY all_proxy ALL_PROXY": "The proxy for JWKS, OIDC and ACME. The first one counts.",
    "no_proxy NO_PROXY": "The outside hosts that Weft calls without that proxy.",
    "SSL_CERT_FILE SSL_CERT_DIR": "Each adds to the machine's roots. Both together replace them.",
    "REQUESTS_CA_BUNDLE CURL_CA_BUNDLE": "Replaces the machine's roots for ACME.",
    "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": "Replaces the machine's roots for gRPC, as in its health checks.",
    "WEFT_SIDECAR_ENV_": "Followed by a name, it sets that variable for "
    "[the sidecar alone](../operating/sidecars.md#environment-variables).",
    "GRPC_VERBOSITY": "The log level of the gRPC library. Servers, agents and sidecars default to `NONE`.",
    "GRPC_EXPERIMENTS": "`weft connect grpc` passes it to the application, after Weft's own setting.",
    "GRPC_XDS_BOOTSTRAP GRPC_XDS_EXPERIMENTAL_RBAC": "`weft connect grpc` sets these for the application.",
    "PYTHONPATH": "Python's search path. Weft leaves the working directory out of it.",
    "CREDENTIALS_DIRECTORY": "systemd sets it. A server looks there for the credential `weft-ca-key`.",
    "JOURNAL_STREAM": "systemd sets it. If it names standard error, each log line gets its priority.",
    "NOTIFY_SOCKET WATCHDOG_USEC MAINPID": "systemd sets these for readiness, its watchdog and reloads.",
    "LISTEN_PID LISTEN_FDS LISTEN_FDNAMES FDSTORE": "systemd sets these when it passes or stores sockets.",
    "WEFT_IS_SUCCESSOR _WEFT_COMPLETE": ("Weft sets these itself, for a hot restart and for completion."),
    "CC CFLAGS": "The compiler of the sidecar's hot path, and its flags.",
    "WEFT_BUILD_CACHE": "A directory that keeps compiled modules between builds.",
}
SHARED = {
    "Common flags": ("intention list",),
    "Flags of changes": ("config delete", "intention create"),
    "Flags of servers and agents": ("dev", "server", "agent"),
    "Flags of servers": ("dev", "server"),
    "Logging": ("server", "run"),
    "Flags of proxies": ("run", "sidecar", "gateway egress", "gateway ingress", "gateway mesh"),
    "Flags of instances": ("run", "sidecar"),
    "Flags of gateways": ("gateway egress", "gateway ingress", "gateway mesh"),
    "Flags of migrations": ("migrate appmesh", "migrate consul", "migrate istio"),
}
"""Each table has the flags that all the named commands take, except those of an earlier table."""
_COLUMNS = ("Flag", "Meaning", "Default", "Variables")
_NOTES = re.compile(r"\s*\[(?=env: |default: )(?:env: ([A-Z_, ]+)(?:; )?)?(?:default: |or )?(.*)\]$")
Row = tuple[str, ...]


def _prose(text: str) -> str:
    """Help text as Markdown."""
    parts = " ".join(text.split()).split("`")
    for at in range(0, len(parts), 2):
        escaped = re.sub(r"[*\[\]]", r"\\\g<0>", parts[at]).replace("<", "&lt;")
        parts[at] = re.sub(r"--[a-z][a-z0-9-]*|\w+://(?:\S*[\w/])?", _literal, escaped)
    return "`".join(parts)


def _literal(found: re.Match[str]) -> str:
    return _code([found[0].replace("\\", "")])


def _code(words: Iterable[str]) -> str:
    return ", ".join(f"`{word}`" for word in words)


def _row(option: click.Option, context: click.Context) -> Row:
    meaning = option.help or ""
    default = ""
    variables = [option.envvar] if isinstance(option.envvar, str) else list(option.envvar or ())
    if context.auto_envvar_prefix and option.allow_from_autoenv:
        variables.append(f"{context.auto_envvar_prefix}_{option.name}".upper())
    if notes := _NOTES.search(meaning):
        meaning = meaning[: notes.start()]
        default = _prose(notes[2])
        variables += notes[1].split(", ") if notes[1] else []
    value = (
        option.default[0] if isinstance(option.default, list | tuple) and option.default else option.default
    )
    if option.required:
        default = "required"
    elif option.is_flag:
        meaning, default = meaning.removesuffix("[default]"), "on" if "[default]" in meaning else default
    elif not default and isinstance(value, str | int | float) and value != "":
        default = f"`{value}`"
    if isinstance(option.type, click.Choice):
        shape = ""
        meaning += f" Values: {_code(option.type.choices)}."
    else:
        shape = "" if option.is_flag else option.make_metavar(context).replace("|", " or ")
    flags = _code(f"{flag} {shape}".strip() for flag in (*option.opts, *option.secondary_opts))
    return flags, _prose(meaning), default, _code(dict.fromkeys(variables))


def _table(columns: Row, rows: list[Row]) -> str:
    """Leaves out the columns that are empty."""
    used = [at for at in range(len(columns)) if any(row[at] for row in rows)]
    lines = [columns, ("---",) * len(columns), *rows]
    return "\n".join("| " + " | ".join(line[at].replace("|", r"\|") for at in used) + " |" for line in lines)


def _rows(context: click.Context) -> dict[Row, str]:
    """A command's rows, each with its flag."""
    return {_row(option, context): option.opts[0] for option in shown_options(context.command)}


def _shared_tables(commands: dict[str, click.Context]) -> dict[str, list[Row]]:
    tables: dict[str, list[Row]] = {}
    printed: set[Row] = set()
    for title, paths in SHARED.items():
        first, *others = (_rows(commands[path]) for path in paths)
        tables[title] = [row for row in first if row not in printed and all(row in it for it in others)]
        printed.update(tables[title])
    return tables


def _section(context: click.Context, shared: dict[str, list[Row]]) -> Iterator[str]:
    command = context.command
    yield f"### {context.command_path}"
    yield _prose((command.help or "").split("\n\n")[0])
    rows = _rows(context)
    facts = []
    if arguments := [_argument(param) for param in command.params if isinstance(param, click.Argument)]:
        facts.append(f"Arguments: `{' '.join(arguments)}`.")
    for title, table in shared.items():
        if flags := [rows.pop(row) for row in table if row in rows]:
            link = f"[{title}](#{title.lower().replace(' ', '-')})"
            facts.append(f"{link}: {'all' if len(flags) == len(table) else _code(flags)}.")
    if facts:
        yield " ".join(facts)
    if rows:
        yield _table(_COLUMNS, list(rows))


def _argument(argument: click.Parameter) -> str:
    """Versions of click differ in their brackets."""
    name = argument.metavar or str(argument.name).upper() + ("..." if argument.nargs < 0 else "")
    return name if argument.required or name.startswith("[") else f"[{name}]"


def _aliases(commands: dict[str, click.Context]) -> Iterator[Row]:
    names = {
        command_context.command.callback: path
        for path, command_context in commands.items()
        if not command_context.command.hidden
    }
    for path, context in sorted(commands.items()):
        if context.command.hidden:
            yield f"`{path}`", f"`{names[context.command.callback]}`"
            continue
        for param in context.command.params:
            if isinstance(param, FlagAlias):
                target = param.target.opts[0]
                is_flag = isinstance(param.target, click.Option)
                yield (
                    f"`{path} {param.opts[0]}`",
                    f"`{target}`" if is_flag else f"the argument `{target.upper()}`",
                )


def render() -> str:
    commands = leaves()
    shared = _shared_tables(commands)
    parts = [INTRO, "## Shared flags", "Each command below says which of these it takes."]
    for title, table in shared.items():
        parts += [f"### {title}", _table(_COLUMNS, table)]
    for task, names in TASKS.items():
        parts.append(f"## {task}")
        for path, context in commands.items():
            if path.split()[0] in names and not context.command.hidden:
                parts += _section(context, shared)
    variables: list[Row] = [(_code(names.split()), text) for names, text in OTHER_VARIABLES.items()]
    parts += ["## Other variables", _table(("Variable", "Meaning"), variables)]
    parts += ["## Aliases", _table(("Alias", "Stands for"), list(_aliases(commands)))]
    return "\n\n".join(parts) + "\n"
