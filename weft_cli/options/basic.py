"""Options that several commands share, and the parsers of their values."""

import ipaddress
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.kernel.addresses import is_loopback, join_host_port, parse_address
from weft.kernel.durations import InvalidDuration, format_duration, parse_duration_s
from weft.kernel.files import read_bounded
from weft.kernel.text import decode, trim

if TYPE_CHECKING:
    from registry.local_services.scripts import ScriptPolicy

HOST = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?")


class GroupedCommand(click.Command):
    """A command whose help sorts its options by topic. The `usual` flags come first, whatever their topic."""

    def __init__(self, *arguments: Any, usual: Sequence[str] = (), **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self._usual = usual

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        from ..views.option_groups import group_options

        options = (
            param for param in self.get_params(ctx) if isinstance(param, click.Option) and not param.hidden
        )
        for heading, group in group_options(options, self._usual).items():
            with formatter.section(heading):
                formatter.write_dl([row for option in group if (row := option.get_help_record(ctx))])


class HostPort(click.ParamType[str]):
    """An address, which the command gets as `host:port`. `expected` describes a valid one, after "must be".

    With `default_port`, a host alone will do. With `default_host`, a port alone will.
    """

    name = "address"

    def __init__(
        self,
        expected: str,
        *,
        default_host: str = "",
        default_port: int | None = None,
        is_local: bool = False,
    ) -> None:
        self._expected = expected
        self._default_host = default_host
        self._default_port = default_port
        self._is_local = is_local

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        text = trim(str(value))
        if not text and param and param.default == "":
            return ""
        if self._default_host and (port_only := re.fullmatch(r"(?:localhost:|:)?(\d+)", text)):
            text = join_host_port(self._default_host, port_only[1])
        with suppress(ValueError):
            host, port = parse_address(text, self._default_port)
            if is_loopback(host) or not self._is_local:
                return join_host_port(host, port)
        raise click.BadParameter(f"{text[:80]!r}: must be {self._expected}", ctx, param)


def parse_host_option(_context: click.Context, _option: click.Parameter, text: str) -> str:
    text = trim(text)
    try:
        return text and str(ipaddress.ip_address(text.strip("[]")))
    except ValueError:
        if not HOST.fullmatch(text):
            raise click.BadParameter("must be an IP address or a DNS name, without a port") from None
        return text


def parse_pair(text: str, option: str, form: str = "NAME=VALUE") -> tuple[str, str]:
    """Splits an option's NAME=VALUE at the first `=`, and returns both parts. Raises BadParameter."""
    name, equals, value = text.partition("=")
    if not equals or not name.strip():
        raise click.BadParameter(f"{text[:80]!r}: must be {form}", param_hint=option)
    return name.strip(), value


def require_single_word(text: str, option: str) -> str:
    """Strips a value and checks that it is safe in a settings file. Raises BadParameter."""
    word = text.strip()
    if " " in word or not word.isprintable():
        raise click.BadParameter(
            f"{text[:80]!r}: must not contain spaces, line breaks or control characters", param_hint=option
        )
    return word


def parse_seconds(text: str, option: str | None = None) -> float:
    try:
        return parse_duration_s(trim(text))
    except InvalidDuration as error:
        raise click.BadParameter(str(error), param_hint=option) from None


def seconds_between(minimum: float, maximum: float) -> Callable[[click.Context, click.Parameter, str], float]:

    def parse(_context: click.Context, _option: click.Parameter, text: str) -> float:
        duration_s = parse_seconds(text)
        if not minimum <= duration_s <= maximum:
            raise click.BadParameter(
                f"must be between {format_duration(minimum)} and {format_duration(maximum)}"
            )
        return duration_s

    return parse


def parse_timeout(_context: click.Context, _option: click.Parameter, text: str) -> float:
    """Parses a duration, or a plain number of seconds, which a unit's stored environment may hold."""
    try:
        return float(text)
    except ValueError:
        return parse_seconds(text)


def parse_unit_name(text: str) -> str:
    """Parses the name of a systemd service, with or without its suffix. Raises BadParameter."""
    if not re.fullmatch(r"\w[\w:.@\\-]{0,240}", text, re.ASCII):
        raise click.BadParameter(f"{text[:80]!r} is not a valid unit name", param_hint="--unit")
    name = text.removesuffix(".service")
    if name.endswith(("@", ".socket", ".target", ".timer")):
        raise click.BadParameter(f"{text}: name a service that runs the program itself", param_hint="--unit")
    return f"{name}.service"


def percent(text: str) -> float:
    """Parses a percentage, with or without "%". Raises BadParameter."""
    with suppress(ValueError):
        if 0 <= (value := float(text.strip().removesuffix("%"))) <= 100:
            return value
    raise click.BadParameter(f"{text[:40]!r}: must be a percentage, such as 1% or 0.5%")


def input_label(name: str, option: str = "") -> str:
    """Names a file argument in messages: with its `option`, or else by its path or as standard input."""
    if option:
        return f"{option} {name}"
    return "standard input" if name == "-" else name


def read_file_or_stdin(name: str, option: str, bytes_max: int) -> bytes:
    """Reads a file, or standard input for `-`. `option` labels errors, and may be "". Raises ConfigError."""
    source = sys.stdin.buffer if name == "-" else Path(name)
    return read_bounded(source, input_label(name, option), bytes_max)


def read_text_or_stdin(name: str, option: str, bytes_max: int, *, is_secret: bool = False) -> str:
    data = read_file_or_stdin(name, option, bytes_max)
    return decode(data, input_label(name, option), is_secret=is_secret)


def host_option(flag: str, what: str) -> Callable[[FC], FC]:
    return click.option(flag, default="", callback=parse_host_option, metavar="HOST", help=what)


def port_option(flag: str, default: int, what: str) -> Callable[[FC], FC]:
    return click.option(
        flag,
        type=click.IntRange(0, 65535),
        default=default,
        show_default=True,
        metavar="PORT",
        help=f"{what}; 0 picks a free port.",
    )


def log_level_option(default: str = "info") -> Callable[[FC], FC]:
    return click.option(
        "--log-level",
        type=click.Choice(("debug", "info", "warning", "error")),
        default=default,
        show_default=True,
        help="The lowest level that the process logs.",
    )


description_option = click.option(
    "--description", default="", metavar="TEXT", help="A note for other operators."
)

xds_port_option = click.option(
    "--xds-port",
    type=click.IntRange(-1, 65535),
    metavar="PORT",
    help="Port for Envoy and proxyless gRPC, on 127.0.0.1 only; 0 picks a free port, -1 turns it off.  "
    "[default: 15010, or a free port if that is taken or --http-port is 0]",
)


def xds_port(port: int | None, http_port: int) -> int | None:
    """Returns the xDS port. 0 means any free port. None means 15010, or a free port if that is taken."""
    return 0 if port is None and http_port == 0 else port


consensus_option = click.option(
    "--consensus",
    default="",
    metavar="URL",
    help="Keep the log in an existing etcd (3.4 or newer) instead of among the servers: "
    "etcds://[USER@]HOST:PORT[,HOST:PORT]/PREFIX?ca=FILE&cert=FILE&key=FILE&password-file=FILE, "
    "or etcd:// on this machine.",
)


def script_options(command: FC) -> FC:
    anywhere = click.option(
        "--enable-script-checks",
        is_flag=True,
        help="Let checks run programs on this machine (Args). Any client that may register a service can "
        "then run any program with the privileges of this process. Use this only with ACLs.",
    )
    local = click.option(
        "--enable-local-script-checks",
        is_flag=True,
        help="Let checks from local definition files run programs. Checks registered through the API cannot.",
    )
    return anywhere(local(command))


def script_policy(params: Mapping[str, Any]) -> ScriptPolicy:
    from registry.local_services.scripts import ScriptPolicy

    if params["enable_script_checks"]:
        return ScriptPolicy.ALL
    return ScriptPolicy.LOCAL if params["enable_local_script_checks"] else ScriptPolicy.OFF


def validate_name(_context: click.Context, _option: click.Parameter, text: str) -> str:
    """Validates a datacenter or node name, which becomes part of SPIFFE ids. Accepts ""."""
    from weft.identity.spiffe import InvalidSpiffeId, SpiffeId

    try:
        return text and SpiffeId("trust-domain", text, "service").datacenter
    except InvalidSpiffeId:
        raise click.BadParameter("use 1 to 128 letters, digits, '.', '-', '_'") from None
