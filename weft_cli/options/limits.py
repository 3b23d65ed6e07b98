"""The rate-limit and connection-limit options of `weft dev` and `weft server`."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

if TYPE_CHECKING:
    from registry.limits.settings import LimitSettings

RATE_MAX = 1e9
NAMES = {
    "read": "Maximum reads per second on this server; 0 is no limit.",
    "write": "Maximum writes per second on this server; 0 is no limit.",
    "source-read": "Maximum reads per second from one address; 0 is no limit.",
    "source-write": "Maximum writes per second from one address; 0 is no limit.",
}


def _limit_option(flag: str, default: int, text: str) -> Callable[[FC], FC]:
    return click.option(
        flag, type=click.IntRange(1, 1_000_000), default=default, show_default=True, help=text, metavar="N"
    )


_OPTIONS = (
    click.option(
        "--request-limits-mode",
        type=click.Choice(["disabled", "permissive", "enforcing"]),
        default="disabled",
        show_default=True,
        help="How the server applies the rates below. disabled ignores them. permissive counts excess "
        "requests but serves them. enforcing refuses excess requests with 429.",
    ),
    *(
        click.option(
            f"--request-limits-{name}-rate",
            type=click.FloatRange(0, RATE_MAX),
            default=0.0,
            metavar="RATE",
            help=text,
        )
        for name, text in NAMES.items()
    ),
    _limit_option("--http-max-conns-per-client", 4096, "Maximum open HTTP connections from one address."),
    _limit_option("--max-watches-per-client", 4096, "Maximum waiting blocking queries from one address."),
    _limit_option("--max-watches-per-token", 8192, "Maximum waiting blocking queries with one token."),
    _limit_option("--max-proxies", 10_000, "Refuse new sidecars and gateways once N are connected."),
)


def limit_options(command: FC) -> FC:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def limit_settings(params: Mapping[str, Any]) -> LimitSettings:
    from registry.limits.settings import UNLIMITED, LimitSettings, Mode, RequestRates

    rates = [params[f"request_limits_{name.replace('-', '_')}_rate"] or UNLIMITED for name in NAMES]
    return LimitSettings(
        rates=RequestRates(Mode(params["request_limits_mode"]), *rates),
        http_connections_per_source=params["http_max_conns_per_client"],
        watches_per_token=params["max_watches_per_token"],
        watches_per_source=params["max_watches_per_client"],
        proxies=params["max_proxies"],
    )
