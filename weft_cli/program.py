"""The program `weft`: finds the command, runs it, and turns its errors into an exit code.

Each command is a module that exports `command`, a click command or group. `TASKS` lists them, so `weft
--help` imports none of them.
"""

import importlib
import os
import re
from collections.abc import Sequence
from itertools import takewhile
from typing import TYPE_CHECKING, Any

import click

from weft import __version__
from weft.kernel.codes import Code, Coded
from weft.kernel.errors import InvariantBroken, UsageError, WeftError, first_code
from weft.kernel.text import trim

from .process import print_error

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

TASKS = {
    "Run services": {
        "dev": "Run registry, CA and API on this machine, with no setup.",
        "run": "Register an application and run it with its sidecar.",
        "sidecar": "Run the sidecar of one service instance.",
        "enable": "Add a local service to the mesh, now and at each boot.",
        "disable": "Remove an enabled service from the mesh.",
        "connect": "Use Envoy or proxyless gRPC as the data plane of a service.",
        "redirect": "Send an application's connections to mesh names through its sidecar.",
        "gateway": "Run a mesh, ingress or egress gateway.",
        "unit": "Run a step of Weft's systemd units.",
    },
    "Manage services and keys": {
        "services": "Register and deregister services of this node.",
        "catalog": "List services, nodes and instances.",
        "drain": "Take an instance out of use without failing a request.",
        "maint": "Put this node or one service into maintenance.",
        "kv": "Read and write the key/value store.",
    },
    "Control traffic": {
        "intention": "Allow or deny calls between services.",
        "config": "Manage config entries: routing, defaults, permissions, faults, limits.",
        "plan": "Show what a folder of config entries would change, and the affected calls.",
        "apply": "Write a folder of config entries at once, and undo it if calls fail.",
        "explain": "Show how config entries would route and authorize a request.",
        "canary": "Shift traffic to a new version, with automatic rollback.",
        "chaos": "Inject faults for a limited time: aborts, delays, resets.",
    },
    "Observe and diagnose": {
        "status": "Show the cluster's leader, its servers, and what needs attention.",
        "top": "Show a live table of the calls between services, worst first.",
        "graph": "Draw the service graph with request rates, errors and latency.",
        "tap": "Show live requests of a service.",
        "proxies": "List sidecars and the state of their configuration.",
        "doctor": "Check this machine and the mesh for problems.",
        "debug": "Save state, logs and metrics for a bug report, without secrets.",
    },
    "Run a cluster": {
        "server": "Run one server of a registry cluster.",
        "agent": "Run this machine's agent: services, checks and the local API.",
        "join": "Join this machine to a cluster, under systemd.",
        "leave": "Remove this machine from its cluster.",
        "members": "List the servers of the cluster, and its agents.",
        "operator": "Manage the cluster: Raft peers, autopilot, agents.",
        "peering": "Join this cluster to others.",
        "cluster": "Name the clusters that --cluster selects.",
        "backup": "Back up the cluster's state and keys, or verify a backup.",
        "snapshot": "Save, inspect and restore the cluster's state.",
    },
    "Control access": {
        "acl": "Manage access control: tokens, policies, roles.",
        "login": "Log in with an auth method and save the token.",
        "logout": "Revoke the token of a login.",
        "join-token": "Manage the tokens that let agents join.",
        "machine": "Manage the services that each machine may run.",
        "ca": "Configure the certificate authority and rotate its root.",
        "tls": "Create certificates for registry servers.",
        "audit": "Verify the audit logs of servers.",
    },
    "Set up and migrate": {
        "assets": "Write the dashboards, alert rules or example entries into a directory.",
        "completion": "Print the completion script of a shell.",
        "migrate": "Move from App Mesh, Consul or Istio.",
        "consul": "Run a command in Consul's syntax, or install a `consul` wrapper.",
    },
}
"""The commands with their one-line help, grouped under the headings of `weft --help`."""
COMMANDS = {name: line for commands in TASKS.values() for name, line in commands.items()}
HOMES = {"doctor": "weft_doctor", "status": "weft_doctor", "debug": "weft_doctor", "migrate": "weft_migrate"}
"""The top-level package of each command that is not in `weft_cli`."""


def module_of(command: str) -> str:
    return f"{HOMES.get(command, __package__)}.commands.{command.replace('-', '_')}"


class LazyGroup(click.Group):
    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except KeyError:  # a bug, unless the answer of a server that is too old lacks the field
            from .views.output import CLIENT_KEY

            if api := ctx.meta.get(CLIENT_KEY):
                api.refuse_old_servers()
            raise

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        try:
            command = importlib.import_module(module_of(cmd_name)).command
        except ImportError:  # Windows lacks modules such as `fcntl`
            from weft.host.linux import check_system

            check_system()
            raise
        if not isinstance(command, click.Command):
            raise InvariantBroken(f"{module_of(cmd_name)} exports no click command")
        return command

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        from click.shell_completion import CompletionItem

        named = [
            CompletionItem(name, help=line) for name, line in COMMANDS.items() if name.startswith(incomplete)
        ]
        return named + click.Command.shell_complete(self, ctx, incomplete)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for task, commands in TASKS.items():
            with formatter.section(task):
                formatter.write_dl([(name.ljust(width), line) for name, line in commands.items()])


def _show_version(context: click.Context, _option: click.Parameter, is_asked: bool) -> None:
    """Prints the version to stdout, for scripts. Prints to stderr whether the hot path is compiled."""
    if is_asked and not context.resilient_parsing:
        from sidecar.compiled import describe_mode

        click.echo(f"weft {__version__}")
        click.echo(f"the sidecar's hot path is {describe_mode()}", err=True)
        context.exit()


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
def root() -> None:
    """Weft, a service mesh for VMs, bare metal and compose files."""


def run(arguments: Sequence[str]) -> int:
    """Runs one command line and returns its exit code. An expected error is one line on stderr."""
    try:
        _check_input(arguments)
        result = root.main(_expand_help_and_version(arguments), prog_name="weft", standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message(), err=True)
        return error.exit_code
    except click.UsageError as error:
        where = error.ctx.command_path if error.ctx else "weft"
        return print_error(f"{error.format_message()} (see: {where} --help)", error.exit_code, _coded(error))
    except click.ClickException as error:
        return print_error(error.format_message(), error.exit_code, _coded(error))
    except click.Abort, KeyboardInterrupt:
        return print_error("interrupted", 130)
    except InvariantBroken:
        raise  # a bug report needs the traceback
    except WeftError as error:
        return print_error(str(error), error.exit_code, _coded(error))
    return result if isinstance(result, int) else 0


def _coded(error: Exception) -> Coded:
    coded = first_code(error)
    is_flag = coded.code is Code.OTHER and type(error) is click.BadParameter
    return Coded(Code.INVALID_FLAG) if is_flag else coded


def _expand_help_and_version(arguments: Sequence[str]) -> list[str]:
    """Turns `version` and `help COMMAND` into the flags. Help drops the command's own arguments."""
    match arguments:
        case ["version"]:
            return ["--version"]
        case ["help", *words]:
            names: list[str] = []
            command: click.Command | None = root
            while words and isinstance(command, click.Group):
                names.append(words.pop(0))
                command = command.get_command(click.Context(command), names[-1])
            return [*names, "--help"]
    return list(arguments)


def _check_input(arguments: Sequence[str]) -> None:
    """Strips whitespace from WEFT_* variables, because Docker leaves the CR of a CRLF env file in them. Also
    raises UsageError for an argument that is not UTF-8, unless it names a file or follows `--`."""
    for name, value in os.environ.items():
        if name.startswith("WEFT_"):
            os.environ[name] = trim(value)
    for number, word in enumerate(takewhile(lambda argument: argument != "--", arguments), 1):
        if re.search("[\udc80-\udcff]", word) and "/" not in word and not os.path.lexists(word.lstrip("@")):
            flag = arguments[number - 2]
            named = flag if re.fullmatch("--[a-z-]+", flag) else f"argument {number}"
            raise UsageError(f"{named} is not UTF-8; set the terminal to UTF-8")
