"""The options that let Prometheus scrape an application, for `weft run`, `weft sidecar` and `weft enable`."""

import re
from collections.abc import Mapping
from typing import Any

import click
from click.decorators import FC

_PATH = re.compile(r"/[!-~]{0,1023}")


def _parse_path(_context: click.Context, _option: click.Parameter, text: str | None) -> str | None:
    if text is not None and not _PATH.fullmatch(text):
        raise click.BadParameter(f"{text[:80]!r}: must be a path such as /metrics")
    return text


def metrics_options(function: FC) -> FC:
    path = click.option(
        "--metrics-path",
        callback=_parse_path,
        metavar="PATH",
        help="Let Prometheus scrape the application's own metrics at PATH through the sidecar, as a target "
        "of /v1/mesh/scrape-targets.",
    )
    port = click.option(
        "--metrics-port",
        type=click.IntRange(1, 65535),
        metavar="PORT",
        help="The loopback port of --metrics-path.  [default: the first --port]",
    )
    return path(port(function))


def metrics_port(params: Mapping[str, Any]) -> int:
    """Returns the port of the application's metrics, or 0 without --metrics-path. Raises UsageError."""
    if not params.get("metrics_path"):
        if params.get("metrics_port"):
            raise click.UsageError("--metrics-port requires --metrics-path")
        return 0
    port: int | None = params["metrics_port"] or params["port"]
    if not port:
        raise click.UsageError("--metrics-path without --port requires --metrics-port")
    return port


def metrics_variables(params: Mapping[str, Any]) -> dict[str, str]:
    """Returns the options as variables, which are empty without --metrics-path. Raises UsageError."""
    return {
        "WEFT_METRICS_PATH": params.get("metrics_path") or "",
        "WEFT_METRICS_PORT": str(metrics_port(params) or ""),
    }
