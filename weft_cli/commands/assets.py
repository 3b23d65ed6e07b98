"""`weft assets`: copies the files that come with Weft."""

from pathlib import Path

import click

from weft.host.assets import IN_CHECKOUT, asset_folder
from weft.kernel.errors import EnvironmentProblem

from ..views.output import UNCHANGED, say

_SUFFIXES = (".hcl", ".json", ".path", ".service", ".socket", ".target", ".yml")


@click.command()
@click.argument("kind", type=click.Choice(list(IN_CHECKOUT)))
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False), metavar="DIR")
@click.option("--force", is_flag=True, help="Replace files that differ.")
def command(kind: str, directory: Path, force: bool) -> None:
    """Write the dashboards, alert rules or example entries into a directory.

    \b
    monitoring  Grafana's dashboards and Prometheus's alert rules
    examples    one config entry of each kind
    units       the systemd units
    """
    source = asset_folder(kind)
    brought = sorted(path for path in source.rglob("*") if path.suffix in _SUFFIXES)
    files = {directory / path.relative_to(source): path.read_bytes() for path in brought}
    try:
        edited = [path for path, content in files.items() if path.exists() and path.read_bytes() != content]
        if edited and not force:
            raise EnvironmentProblem(
                f"{edited[0]} has different content: use another directory, or add --force"
            )
        changed = [*edited, *(path for path in files if not path.exists())]
        for path in changed:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(files[path])
    except OSError as error:
        raise EnvironmentProblem(
            f"failed to write {error.filename or directory} ({error.strerror}): use another directory"
        ) from error
    for path in files:
        say(str(path))
    if not changed:
        say(UNCHANGED, err=True)  # stdout is a list of files
