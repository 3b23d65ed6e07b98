"""`python -m bench.fleet`: one fleet of any size. Nothing is recorded."""

from pathlib import Path

import click

from weft.kernel.errors import WeftError

from ..processes import end_on_signals
from .events import EVENTS
from .run import measure


@click.command()
@click.option("--instances", default=2000, show_default=True, type=click.IntRange(80))
@click.option("--servers", default=3, show_default=True, type=click.IntRange(1, 5))
@click.option("--etcd", is_flag=True, help="Keep the log in etcd.")
@click.option("--no-calls", is_flag=True, help="No calls flow, so the sidecars report nothing.")
@click.option(
    "--checkout", default=".", type=click.Path(exists=True, path_type=Path), help="Measure this Weft."
)
@click.argument("events", nargs=-1, required=True, type=click.Choice(list(EVENTS)))
def main(
    instances: int, servers: int, etcd: bool, no_calls: bool, checkout: Path, events: tuple[str, ...]
) -> None:
    """Builds a fleet on loopback, and prints the cost of each event."""
    end_on_signals()
    try:
        measure(
            instances,
            servers,
            events,
            click.echo,
            on_etcd=etcd,
            has_calls=not no_calls,
            checkout=checkout.resolve(),
        )
    except WeftError as error:
        raise click.ClickException(str(error)) from None


if __name__ == "__main__":
    main()
