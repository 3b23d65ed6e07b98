"""The options for an instance's port, checks and metadata, which several commands share."""

import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import click
from click.decorators import FC

from weft.protocol.ports import NAME_HINT, is_port_name

from .basic import parse_pair

GRPC_PORT = "grpc"  # the named port that --check-grpc asks, if there is one
ONLY_RUN = "env: works only with `weft run`, which starts the application; give a port number"
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
_HTTP = re.compile(r"(?:(?:http://)?(?:127\.0\.0\.1|localhost|\[::1\])?:([0-9]{1,5}))?(/[!-~]*)?")


def _single_value(_context: click.Context, option: click.Parameter, values: Sequence[Any]) -> Any:
    """Returns the single value of an option. Rejects conflicting repeats; click would keep the last."""
    if len(set(values)) > 1:
        raise click.UsageError(f"{option.opts[0]} is given more than once; pass only one value")
    return values[0] if values else None


def port_option(what: str, **more: Any) -> Callable[[FC], FC]:
    return click.option(
        "--port",
        type=click.IntRange(1, 65535),
        multiple=True,
        callback=_single_value,
        metavar="PORT",
        help=what,
        **more,
    )


def ports_option(what: str, *, takes_variables: bool = False) -> Callable[[FC], FC]:
    """Adds --port, which gives the command `port`, the default port's number, and `named_ports`.

    With `takes_variables`, `env:VARIABLE` gives the variable's name in place of a number.
    """
    return click.option(
        "--port",
        multiple=True,
        callback=partial(_parse_ports, takes_variables=takes_variables),
        metavar="[NAME=]PORT",
        help=f"{what} For several ports, repeat it as NAME=PORT; the first is the default.",
    )


def port_variable(text: str, flag: str) -> str:
    """Returns the variable that `env:VARIABLE` names, or "" for any other text. Raises BadParameter."""
    names = address_variables(text, flag)
    if len(names) > 1:
        raise click.BadParameter(f"{text[:80]!r}: write only one variable after env:", param_hint=flag)
    return names[0] if names else ""


def address_variables(text: str, flag: str) -> list[str]:
    """Returns the variables of `env:ADDRESS` or `env:HOST:PORT`, or none. Raises BadParameter."""
    prefix, *names = text.strip().split(":", 2)
    if prefix.lower() != "env":
        return []
    if not all(map(_VARIABLE.fullmatch, names)):
        raise click.BadParameter(
            f"{text[:80]!r}: write a variable's name after env:, without a $", param_hint=flag
        )
    return names


def _parse_ports(
    context: click.Context, option: click.Parameter, values: Sequence[str], *, takes_variables: bool
) -> int | str | None:
    ports: dict[str, int | str] = {}
    for name, equals, digits in (value.rpartition("=") for value in values):
        variable = port_variable(digits, "--port")
        if variable and not takes_variables:
            raise click.BadParameter(ONLY_RUN)
        if ":" in digits and not variable:
            raise click.BadParameter(f"{digits[:80]!r}: must be PORT or NAME=PORT")
        number = variable or click.IntRange(1, 65535)(click.INT(digits, option, context), option, context)
        if equals and not is_port_name(name):
            raise click.BadParameter(f"{name[:80]!r}: {NAME_HINT}")
        if ports.setdefault(name, number) != number or ("" in ports and len(ports) > 1):
            raise click.UsageError("--port is given more than once; name each port, as in --port http=8080")
    context.params["named_ports"] = {} if "" in ports else ports
    return next(iter(ports.values()), None)


public_port_option = click.option(
    "--public-port",
    multiple=True,
    metavar="PORT",
    help="Leave this port open, so that the application serves other machines there without any intention. "
    "Write it as in --port, or give its name. May be repeated.",
)


def public_ports(texts: Sequence[str], port: int | None, named: Mapping[str, int]) -> frozenset[int]:
    """Returns the numbers of the ports that --public-port names. Raises BadParameter."""
    known = {str(number): number for number in (port, *named.values()) if number} | dict(named)
    known |= {f"{name}={number}": number for name, number in named.items()}
    if unknown := [text for text in texts if text.strip() not in known]:
        raise click.BadParameter(f"{unknown[0][:80]!r} is not given as --port", param_hint="--public-port")
    return frozenset(known[text.strip()] for text in texts)


def parse_http_target(text: str) -> tuple[str, int]:
    """Parses --check-http into (path, port). Port 0 means the application's port. Raises BadParameter."""
    match = _HTTP.fullmatch(text)
    if not text or not match or not 0 < int(match[1] or 1) < 65536:
        raise click.BadParameter(f"{text[:80]!r}: must be /PATH or :PORT/PATH", param_hint="--check-http")
    return match[2] or "/", int(match[1] or 0)


def grpc_service(text: str) -> str:
    """Translates "*" to "", which means the whole server in gRPC's health protocol."""
    return "" if text == "*" else text


def check_options(function: FC) -> FC:
    http = click.option(
        "--check-http",
        multiple=True,
        callback=_single_value,
        metavar="PATH",
        help="The instance is healthy only while GET PATH returns 2xx. :PORT/PATH checks another port.",
    )
    grpc = click.option(
        "--check-grpc",
        is_flag=False,
        flag_value="*",
        metavar="[SERVICE]",
        help="The instance is healthy only while grpc.health.v1 says SERVING, for SERVICE or for the whole "
        "server (*). It checks the port named grpc, or else the default port.",
    )
    return http(grpc(function))


def require_port(port: int | None, check_http: str | None, check_grpc: str | None) -> None:
    if not port and (check_http is not None or check_grpc is not None):
        raise click.UsageError("--check-http and --check-grpc need --port")


class _Pair(click.types.StringParamType):
    def split_envvar_value(self, rv: str) -> Sequence[str]:
        """Splits like a shell, because a value may contain spaces."""
        try:
            return shlex.split(rv)
        except ValueError as error:
            raise click.UsageError(f"WEFT_META: {error}; quote it as for a shell") from None


def _parse_meta(_context: click.Context, _option: click.Parameter, values: Sequence[str]) -> dict[str, str]:
    return dict(parse_pair(value, "--meta", "KEY=VALUE") for value in values)


meta_option = click.option(
    "--meta",
    type=_Pair(),
    multiple=True,
    callback=_parse_meta,
    metavar="KEY=VALUE",
    help="Metadata of the instance, which subsets can select. May be repeated.",
)
