"""`weft audit`, which verifies audit logs, and the options that configure them."""

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.decorators import FC

from weft.kernel.errors import ConfigError, EnvironmentProblem

from ..views.output import show, takes_format

if TYPE_CHECKING:
    from registry.audit.chain import Head
    from registry.audit.settings import AuditSettings
    from registry.audit.verify import FileLine

OFF = "off"
MIB = 1024 * 1024
EPILOG = """
\b
Verify this server's whole audit log:
  weft audit verify /var/lib/weft-server/audit.log*
Also check that it contains the head that the server logged at its last start:
  weft audit verify --head 1042:5f2c... /var/lib/weft-server/audit.log*
"""


def _options(default_file: str, mib: int, files: int, on_failure: str) -> Callable[[FC], FC]:
    options = (
        click.option(
            "--audit-log",
            default="",
            metavar="FILE",
            help="Log every write and every refused request to FILE, one JSON line each. 'off' disables the "
            f"log.  [default: {default_file}]",
        ),
        click.option(
            "--audit-log-mib",
            type=click.IntRange(1, 4096),
            default=mib,
            show_default=True,
            metavar="N",
            help="Rotate the file at this size, in MiB.",
        ),
        click.option(
            "--audit-log-files",
            type=click.IntRange(1, 10_000),
            default=files,
            show_default=True,
            metavar="N",
            help="Number of files to keep, including the current one. The oldest is deleted.",
        ),
        click.option(
            "--audit-on-failure",
            type=click.Choice(["refuse", "continue"]),
            default=on_failure,
            show_default=True,
            help="What to do while the file cannot be written: refuse writes, or continue without "
            "logging them.",
        ),
    )

    def add(command: FC) -> FC:
        for option in reversed(options):
            command = option(command)
        return command

    return add


def audit_options(command: FC) -> FC:
    return _options("audit.log in a server's data directory; off for weft dev", 64, 16, "refuse")(command)


def agent_audit_options(command: FC) -> FC:
    """Adds the audit log options with an agent's defaults: smaller files, and no refusals on a failure.

    An agent shares its disk with applications, and must accept maintenance requests even when it is full.
    """
    return _options("audit.log in the data directory", 8, 8, "continue")(command)


def audit_settings(params: Mapping[str, Any], default: Path | None) -> AuditSettings | None:
    """Builds the audit log's settings from the command's options, or returns None if the log is off.

    `default` is the path to use without --audit-log.
    """
    from registry.audit.settings import AuditSettings

    named = params["audit_log"]
    path = Path(named) if named else default
    if named == OFF or path is None:
        return None
    return AuditSettings(
        path, params["audit_log_mib"] * MIB, params["audit_log_files"], params["audit_on_failure"] == "refuse"
    )


@click.group()
def command() -> None:
    """Verify audit logs, which record writes and refused requests."""


def _parse_head(_context: click.Context, _option: click.Parameter, text: str) -> Head | None:
    from registry.audit.chain import Head

    seq, colon, digest = text.partition(":")
    if not text:
        return None
    if not (colon and seq.isascii() and seq.isdigit() and len(seq) < 19 and len(digest) == 64):
        raise click.BadParameter("must be NUMBER:HASH, as shown after 'head' in the process log")
    return Head(int(seq), digest)


@command.command(epilog=EPILOG)
@click.argument("files", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option(
    "--head",
    callback=_parse_head,
    default="",
    metavar="NUMBER:HASH",
    help="Require the log to contain this line.",
)
@takes_format
def verify(form: str, files: tuple[Path, ...], head: Head | None) -> None:
    """Verify the hash chain of the audit log in FILES.

    If a line was changed, removed or inserted, the command names the first such line and exits 1. The files
    may be given in any order. The oldest files may be missing. To detect lines cut off at the end, include
    the .head file or give --head.
    """
    from registry.audit.files import read_head_file, sort_files
    from registry.audit.verify import verify as read

    logs = sort_files(path for path in files if path.suffix != ".head")
    if not logs:
        raise ConfigError("only the .head file was specified; also pass the audit log files")
    heads = {path: read_head_file(path) for path in files if path.suffix == ".head"}
    result = read(
        _read_lines(logs), head or next((file_head for file_head in heads.values() if file_head), None)
    )
    document = {
        "Lines": result.lines,
        "First": result.first_seq,
        "Head": str(result.head),
        "Wrong": result.defect,
        "At": str(result.location or ""),
    }
    if form == "json" or not result.defect:
        show(form, document, ("Audit log", ""), [(key, value) for key, value in document.items() if value])
    if result.defect:
        raise EnvironmentProblem(
            f"{result.location}: {result.defect}; the {result.lines} lines before it are intact"
        )


def _read_lines(files: list[Path]) -> Iterator[tuple[FileLine, bytes]]:
    """Yields each line of `files` with its location. Raises EnvironmentProblem. Skips an unfinished last
    line, which the server may still be writing."""
    from registry.audit.chain import LINE_BYTES_MAX
    from registry.audit.verify import FileLine

    for path in files:
        try:
            with path.open("rb") as file:
                number = 0
                while line := file.readline(LINE_BYTES_MAX + 1):
                    number += 1
                    if path is files[-1] and not line.endswith(b"\n") and not file.peek(1):
                        return
                    yield FileLine(str(path), number), line.removesuffix(b"\n")
        except OSError as error:
            raise EnvironmentProblem(
                f"{path}: cannot be read ({error.strerror}); it belongs to the server's user"
            ) from error
