"""`weft consul`: runs commands written in Consul's syntax, and installs a `consul` wrapper script."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from weft.api_client.client import ADDRESS_VARIABLES, CLUSTER_VARIABLE, ApiClient
from weft.kernel.errors import WeftError

from ..program import root
from ..views.output import say
from . import consul_wrapper
from .consul_commands import CUSTOM_COMMANDS
from .consul_syntax import COMMANDS, find_command, translate_arguments

EPILOG = f"""
\b
  weft consul catalog services -tags

Commands: {", ".join(sorted({name.split()[0] for name in COMMANDS}))}.
"""
_TRUE = ("1", "t", "true")  # the values that Go's ParseBool reads as true


@click.command(
    epilog=EPILOG, context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False}
)
@click.option(
    "--install",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help="Write the program DIR/consul, which runs this command. It never replaces another program.",
)
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[COMMAND [-FLAG...] [ARGUMENT...]]")
@click.pass_context
def command(context: click.Context, folder: Path | None, words: tuple[str, ...]) -> None:
    """Run a command in Consul's syntax, or install a `consul` wrapper.

    Nomad runs `consul connect envoy` for each sidecar. A command or flag that Weft lacks exits with 1.
    """
    if folder and words:
        raise click.UsageError("specify either --install or a command")
    if folder:
        consul_wrapper.install(folder)
    elif not words or words[0] in ("-h", "-help", "--help"):
        say(*context.get_help().splitlines())
    elif words[0].startswith("--") and words[0] != "--version":
        raise click.NoSuchOption(words[0], ctx=context)
    else:
        with _consul_exit_codes(is_check=words[:2] == ("intention", "check")):
            _run(context, words)


class _CheckFailed(click.ClickException):
    exit_code = 2


@contextmanager
def _consul_exit_codes(*, is_check: bool) -> Iterator[None]:
    """Makes errors exit with 1. The exception is `intention check`, where 1 is a denial and 2 an error."""
    try:
        yield
    except click.exceptions.Exit as end:
        if is_check and end.exit_code:
            raise click.exceptions.Exit(1) from None
        raise
    except (click.UsageError, WeftError) as error:
        hint = " (add -h for the flags)"
        message = error.format_message() + hint if isinstance(error, click.UsageError) else str(error)
        raise (_CheckFailed if is_check else click.ClickException)(message) from None


def _run(context: click.Context, words: Sequence[str]) -> None:
    name, rest = find_command(words)
    target = CUSTOM_COMMANDS.get(name) or _find_weft_command(context, COMMANDS[name].words or name)
    options = {
        flag: param for param in target.params if isinstance(param, click.Option) for flag in param.opts
    }
    switches = {flag: option.is_flag for flag, option in options.items()}
    switches |= {flag: True for option in options.values() for flag in option.secondary_opts}
    is_tls = os.environ.get("CONSUL_HTTP_SSL", "").lower() in _TRUE
    address = next(filter(None, map(os.environ.get, ADDRESS_VARIABLES)), "")
    has_flag = any(word.partition("=")[0] in ("-cluster", "--cluster") for word in rest)
    if os.environ.get(CLUSTER_VARIABLE) or has_flag:
        address = ""  # as a flag, it would override the cluster
    line = translate_arguments(name, rest, switches, is_tls=is_tls, address=address)
    with target.make_context(name, line.arguments, parent=context) as own:
        if line.datacenter and (api := own.params.get("api")):
            _require_datacenter(api, line.datacenter)
        target.invoke(own)


def _find_weft_command(context: click.Context, words: str) -> click.Command:
    target: click.Command | None = root
    for word in words.split():
        assert isinstance(target, click.Group)
        target = target.get_command(context, word)
    assert target
    return target


def _require_datacenter(api: ApiClient, datacenter: str) -> None:
    if datacenter.lower() != (own := api.get("/v1/catalog/datacenters")[0]).lower():
        raise click.UsageError(
            f"-datacenter {datacenter}: this cluster is {own}; use -http-addr to reach another one"
        )
