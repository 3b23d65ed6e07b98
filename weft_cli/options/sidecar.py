"""The sidecar options that `weft sidecar` and `weft run` share."""

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from .basic import log_level_option, parse_timeout, seconds_between
from .metrics import metrics_port
from .upstream_users import admitted_uids

if TYPE_CHECKING:
    from sidecar.config.options import SidecarConfig

LINGER_S_MAX = 7 * 24 * 3600.0  # an old version should not run for ever

linger_option = click.option(
    "--linger",
    callback=seconds_between(0, LINGER_S_MAX),
    default="0s",
    metavar="DURATION",
    help="In a hot restart, how long the process that this one replaces keeps its open connections and "
    "streams. Weft's systemd units set 1h.  [default: --drain-timeout, at least 5s]",
)

_OPTIONS = (
    click.option(
        "--registry",
        multiple=True,
        metavar="HOST:PORT",
        help="The registry's gRPC address, instead of the servers in the credential and those that replace "
        "them. May be repeated.",
    ),
    click.option(
        "--admin-address",
        default="127.0.0.1:0",
        show_default=True,
        metavar="HOST:PORT",
        help="Listen address for /ready, /metrics and /config; loopback only. With port 0, the sidecar "
        "picks a free port and logs it.",
    ),
    click.option(
        "--state-dir",
        type=click.Path(path_type=Path),
        metavar="DIR",
        help="Store the last configuration, certificate, key and servers here (mode 0600), so the sidecar "
        "can start while the registry is down, or after the servers were replaced. Without this option, "
        "the sidecar writes nothing to disk.",
    ),
    click.option(
        "--workers",
        type=int,
        default=1,
        show_default=True,
        metavar="N",
        help="Number of worker processes. Each can keep one CPU core busy. The sidecar divides rate "
        "limits and circuit breakers among them.",
    ),
    click.option(
        "--drain-timeout",
        callback=parse_timeout,
        default="30s",
        show_default=True,
        metavar="DURATION",
        help="How long open streams may run after SIGTERM. A second signal closes them at once.",
    ),
    click.option(
        "--ready-file",
        type=click.Path(path_type=Path),
        metavar="FILE",
        help='Write {"admin": "HOST:PORT"} to FILE once the sidecar serves calls.',
    ),
    log_level_option(),
    click.option(
        "--log-format",
        type=click.Choice(("auto", "text", "json")),
        default="auto",
        show_default=True,
        help="The log format. auto is text on a terminal, and JSON lines otherwise.",
    ),
)


def sidecar_options(function: FC) -> FC:
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def sidecar_config(
    params: Mapping[str, Any], credential: Path | None = None, *, takeover: bool = False
) -> SidecarConfig:
    """Raises ConfigError, UsageError."""
    from sidecar.config.options import MetricsEndpoint, SidecarConfig, parse_admin_address, parse_registry

    admin_host, admin_port = parse_admin_address(params["admin_address"])
    port = metrics_port(params)
    return SidecarConfig(
        credential=credential,
        registry=tuple(parse_registry(address) for address in params["registry"]),
        admin_host=admin_host,
        admin_port=admin_port,
        state_dir=params["state_dir"],
        takeover=takeover,
        workers=params["workers"],
        catches_catalog=bool(params.get("catch_catalog")),
        log_level=params["log_level"],
        log_format=params["log_format"],
        ready_file=params["ready_file"],
        drain_timeout_s=params["drain_timeout"],
        linger_s=params.get("linger", 0.0),
        app_metrics=MetricsEndpoint(port, params["metrics_path"]) if port else None,
        upstream_users=admitted_uids(params.get("upstream_user", ())),
    )
