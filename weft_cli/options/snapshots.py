"""The options for a server's scheduled snapshots."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from .basic import seconds_between

if TYPE_CHECKING:
    from registry.backup.snapshot_saver import Schedule

S_MIN = 60.0
S_MAX = 366 * 24 * 3600.0


def snapshot_options[F: Callable[..., Any]](function: F) -> F:
    options = (
        click.option(
            "--snapshot-dir",
            type=click.Path(path_type=Path, file_okay=False),
            metavar="DIR",
            help="Save snapshots to DIR while this server is the leader, as `weft snapshot save` does.",
        ),
        click.option(
            "--snapshot-interval",
            default="1h",
            show_default=True,
            callback=seconds_between(S_MIN, S_MAX),
            metavar="DURATION",
            help="Time between snapshots.",
        ),
        click.option(
            "--snapshot-retain",
            default="24h",
            show_default=True,
            callback=seconds_between(S_MIN, S_MAX),
            metavar="DURATION",
            help="How long the server keeps each snapshot. It always keeps the newest.",
        ),
    )
    for option in reversed(options):
        function = option(function)
    return function


def snapshot_schedule(params: Mapping[str, Any]) -> Schedule | None:
    from registry.backup.snapshot_saver import Schedule

    if params["snapshot_dir"] is None:
        return None
    return Schedule(params["snapshot_dir"], params["snapshot_interval"], params["snapshot_retain"])
