"""`weft apply`: writes a folder of config entries as one change, and follows its watch."""

import time
from pathlib import Path
from typing import Any

import click

from weft.kernel.change_limits import WATCH_S_MAX, WATCH_S_MIN
from weft.kernel.change_risks import Risk, refusal_of
from weft.kernel.durations import format_duration
from weft.kernel.errors import Unavailable

from ..client.api import ApiClient, ApiError, takes_address
from ..folders.planning import Folder
from ..options.basic import seconds_between
from ..options.changes import folder_options, note_option, strict_options
from ..views.changes import plan_lines, verdict
from ..views.output import say, show_json, takes_format

EXIT_CODES = {"undone": 4, "in-doubt": 5, "stuck": 5, "superseded": 5}
LOOK_S = 0.5
OUTAGE_S = 60.0  # the command outlasts an election, or a restart of its server


def _duration(context: click.Context, option: click.Parameter, text: str | None) -> str:
    return (
        ""
        if text is None
        else format_duration(seconds_between(WATCH_S_MIN, WATCH_S_MAX)(context, option, text))
    )


@click.command()
@folder_options
@note_option
@click.option(
    "--since",
    type=click.IntRange(0, 2**63 - 1),
    metavar="N",
    help="Refuse if an entry has changed since the plan that printed N.",
)
@click.option(
    "--watch",
    callback=_duration,
    metavar="DURATION",
    help="Have the leader undo the change if calls fail or are denied within this time, such as 2m.",
)
@click.option("--accept-denials", is_flag=True, help="Let --watch accept the denials that the plan shows.")
@strict_options("For pipelines: refuse a risky plan, and let --watch also undo in doubt and on slower calls.")
@takes_address
@takes_format
def command(api: ApiClient, form: str, directory: Path, **options: Any) -> None:
    """Write a folder of config entries at once, and undo it if calls fail.

    The command prints the plan first, as `weft plan` does. The exit code is 2 if the files are invalid, 4 if
    --watch has undone the change, and 5 if the watch needs your attention.
    """
    tell = say if form != "json" else lambda *_: None
    folder = Folder(directory, form, options["owner"], options["prune"])
    plan = folder.plan(api, options["since"])
    tell(*plan_lines(plan))
    asked = {"Since": plan["Since"], "Watch": options["watch"], "AcceptDenials": options["accept_denials"]}
    if options["strict"]:
        asked |= {"Strict": True, "Accept": options["accept"]}
        if why := refusal_of(plan["Warnings"], [*options["accept"], *[Risk.BLIND] * (not options["watch"])]):
            if form == "json":
                show_json(plan | {"Number": 0, "Watch": None})
            raise click.ClickException(why)
    done, watch = _written(api, folder, asked, options["note"]), None
    number, watched = done["Number"], done.get("Unsettled")
    if watched:
        tell(
            f"Change {watched} wrote these entries, and has not passed its watch. See --accept failed-watch."
        )
    elif number:
        tell(f"Applied as change {number}. To take it back: weft config undo {number}")
    elif plan["Entries"]:
        tell("No change: somebody else has just made it.")
    if number and options["watch"]:
        tell(f"The leader watches it for {options['watch']}, also if this command ends.")
        watched = number
    if watched:
        change = _judged(api, watched)
        watch = change["Watch"]
        tell(verdict(change))
    if form == "json":
        show_json(plan | {"Number": number, "Watch": watch})
    click.get_current_context().exit(EXIT_CODES.get(watch["Outcome"], 0) if watch else 0)


def _written(api: ApiClient, folder: Folder, asked: dict[str, Any], note: str) -> dict[str, Any]:
    try:
        return folder.send(api, "PUT", "apply", asked, note)
    except (ApiError, Unavailable) as error:
        if isinstance(error, ApiError) and error.status < 500:
            raise
        raise Unavailable(f"{error}; the change may be in force, see: weft config history") from None


def _judged(api: ApiClient, number: int) -> dict[str, Any]:
    answered_s = time.monotonic()
    while True:
        time.sleep(LOOK_S)
        try:
            change: dict[str, Any] = api.get(f"/v1/mesh/change/{number}", brief="")
        except (ApiError, Unavailable) as error:
            is_final = isinstance(error, ApiError) and error.status < 429
            if is_final or time.monotonic() - answered_s > OUTAGE_S:
                raise Unavailable(f"{error}; the watch goes on, see: weft config diff {number}") from None
            continue
        answered_s = time.monotonic()
        if change["Watch"]["Outcome"] != "watching":
            return change
