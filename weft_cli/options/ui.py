"""The options for the web UI."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from registry.ui.settings import UiSettings


_NO_UI = click.option("--no-ui", is_flag=True, help="Do not serve the web UI at /ui/.")
_ORIGIN = click.option(
    "--ui-origin",
    multiple=True,
    metavar="URL",
    help="The address at which a reverse proxy serves this process to browsers, such as "
    "https://ops.example/weft. May be repeated.",
)
_PROMETHEUS = click.option(
    "--ui-prometheus-url",
    default="",
    metavar="URL",
    help="The Prometheus that answers /v1/internal/ui/metrics-proxy/. The web UI does not need one.",
)


def agent_ui_options[F: Callable[..., Any]](function: F) -> F:
    return _NO_UI(_ORIGIN(function))


def ui_options[F: Callable[..., Any]](function: F) -> F:
    return agent_ui_options(_PROMETHEUS(function))


def ui_settings(params: Mapping[str, Any]) -> UiSettings:
    """Builds the web UI's settings from the command's options. Raises ConfigError."""
    from registry.ui.settings import UiSettings, parse_http_url, parse_public_address

    text = params.get("ui_prometheus_url")
    prometheus = str(parse_http_url(text, "--ui-prometheus-url", "http://127.0.0.1:9090")) if text else ""
    return UiSettings(not params["no_ui"], tuple(map(parse_public_address, params["ui_origin"])), prometheus)
