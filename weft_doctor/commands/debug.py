"""`weft debug`: saves state, logs and metrics for a bug report."""

import io
import time
from pathlib import Path

import click

from weft.api_client.client import ApiClient
from weft.host.disk import check_room
from weft.kernel.errors import Unavailable
from weft.kernel.files import atomic_write
from weft_cli.client.api_options import api_options
from weft_cli.options.aliases import flag_alias
from weft_cli.options.basic import seconds_between
from weft_cli.views.output import say, show_result, takes_format
from weft_cli.views.progress import working

REASONS_SHOWN_MAX = 5


@flag_alias("--output", of="--out")
@flag_alias("--duration", of="--for")
@click.command()
@click.option(
    "--out",
    "output",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write the archive to FILE.  [default: weft-debug-TIME.tar.gz]",
)
@click.option(
    "--for",
    "duration",
    default="10s",
    show_default=True,
    callback=seconds_between(1, 600),
    metavar="DURATION",
    help="How long to follow the log.",
)
@click.option(
    "--service", multiple=True, metavar="NAME", help="Scrape only this service's sidecars. May be repeated."
)
@takes_format
@api_options
def command(
    api: ApiClient, output: Path | None, duration: float, service: tuple[str, ...], form: str
) -> None:
    """Save the state of the mesh, with this node's logs and metrics, in one archive.

    The archive holds names and addresses. It holds no tokens, keys, metadata, header values or check output.

    \b
    Examples:
      weft debug
      weft debug --for 1m --service orders --out orders.tar.gz
    """
    import tarfile

    from registry.config_entries.kinds import KINDS

    from ..debug_bundle import Bundle

    output = output or Path(time.strftime("weft-debug-%Y%m%dT%H%M%SZ.tar.gz", time.gmtime()))
    packed = io.BytesIO()
    with atomic_write(output) as file:
        with tarfile.open("", "w:gz", packed) as archive, working("Collecting state, logs and metrics"):
            bundle = Bundle(api, archive)
            bundle.collect(duration, service, KINDS)
        if bundle.files == ["index.json"]:
            raise Unavailable(next(iter(bundle.missing.values())))
        check_room(output.parent, packed.tell())
        file.write(packed.getvalue())
    document = {"File": str(output), "Missing": bundle.missing}
    show_result(form, document, f"Saved {len(bundle.files)} files in {output}")
    if bundle.missing:
        reasons = list(dict.fromkeys(bundle.missing.values()))[:REASONS_SHOWN_MAX]
        say(
            "Some parts are missing; index.json lists them:", *(f"  {reason}" for reason in reasons), err=True
        )
