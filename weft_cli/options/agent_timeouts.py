"""The options that set how long servers wait for an agent that has stopped reporting."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click

from .basic import seconds_between

if TYPE_CHECKING:
    from registry.liveness.limits import AgentTimeouts

LOST_AFTER_S_MIN = 1.0
LOST_AFTER_S_MAX = 3600.0
GONE_AFTER_S_MIN = 10.0
GONE_AFTER_S_MAX = 366 * 24 * 3600.0


def agent_timeout_options[F: Callable[..., Any]](function: F) -> F:
    options = (
        click.option(
            "--agent-lost-after",
            default="4s",
            show_default=True,
            callback=seconds_between(LOST_AFTER_S_MIN, LOST_AFTER_S_MAX),
            metavar="DURATION",
            help="Mark a node critical when no server has heard from its agent for this long. Use the "
            "same value on every server.",
        ),
        click.option(
            "--reconnect-timeout",
            default="72h",
            show_default=True,
            callback=seconds_between(GONE_AFTER_S_MIN, GONE_AFTER_S_MAX),
            metavar="DURATION",
            help="Deregister a node that has been critical for this long. Use the same value on every "
            "server.",
        ),
        click.option(
            "--ephemeral-timeout",
            default="3m",
            show_default=True,
            callback=seconds_between(GONE_AFTER_S_MIN, GONE_AFTER_S_MAX),
            metavar="DURATION",
            help="Deregister an ephemeral node whose agent and proxies have been silent for this long. Use "
            "the same value on every server.",
        ),
    )
    for option in reversed(options):
        function = option(function)
    return function


def agent_timeouts(params: Mapping[str, Any]) -> AgentTimeouts:
    from registry.liveness.limits import AgentTimeouts

    return AgentTimeouts(
        params["agent_lost_after"],
        params["reconnect_timeout"],
        ephemeral_gone_after_s=params["ephemeral_timeout"],
    )
