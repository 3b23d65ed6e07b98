"""`weft apply`: writes a folder of config entries as one change, and follows its watch.

The watch is the time after a change in which the leader rolls it back if calls suffer.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from weft.answers.config import Applied, Change, ChangeWatch
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.durations import format_duration
from weft.kernel.errors import Unavailable
from weft.protocol.changes import WATCH_S_MAX, WATCH_S_MIN, Risk, apply_error

from ..client.api_options import multi_cluster_options
from ..client.enforcement import confirm_enforced, enforced_option
from ..folders.planning import Folder
from ..folders.rollout import Progress, roll_out
from ..options.basic import GroupedCommand, seconds_between
from ..options.changes import folder_options, note_option, strict_options
from ..views.changes import format_verdict, plan_lines
from ..views.output import say, takes_format
from ..views.progress import working

# The cluster's state and the exit code, by the outcome of the watch. Any other outcome needs attention.
RESULTS = {"good": ("applied", 0), "unjudged": ("unjudged", 0), "undone": ("undone", 4)}
NEEDS_ATTENTION = "needs-attention", 5
POLL_INTERVAL_S = 0.5
OUTAGE_S = 60.0  # the command outlasts an election, or a restart of its server
BASELINE_WAITS_MAX = 3  # each election starts the wait again


def _parse_watch(context: click.Context, option: click.Parameter, text: str | None) -> str:
    parse = seconds_between(WATCH_S_MIN, WATCH_S_MAX)
    return "" if text is None else format_duration(parse(context, option, text))


@click.command(cls=GroupedCommand)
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
    callback=_parse_watch,
    metavar="DURATION",
    help="Have the leader undo the change if calls fail or get far slower within this time, such as 2m.",
)
@click.option("--accept-denials", is_flag=True, help="Let --watch accept the denials that the plan shows.")
@strict_options("For CI: refuse risky edits too. --watch also undoes if latency rises or it is inconclusive.")
@enforced_option
@multi_cluster_options
@takes_format
def command(connect: Callable[[], list[ApiClient]], form: str, directory: Path, **options: Any) -> None:
    """Write a folder of config entries at once, and undo it if calls fail.

    The command prints the plan first, as `weft plan` does. The exit code is 2 if the files are invalid, 4 if
    --watch has undone the change, 5 if the watch needs your attention, and 6 if a proxy has not confirmed.

    It refuses to overwrite what was changed outside the folder or belongs to another owner, and to prune
    all of an owner's entries. The refusal says what --accept needs.

    With several clusters, it applies and watches in one after the other, and stops at the first that fails.
    """
    clients = connect()
    if len(clients) > 1 and options["since"] is not None:
        raise click.UsageError("--since works with only one cluster; pass one, or use --strict")
    folder = Folder(directory, form, options["owner"], options["prune"], options["strict"])
    options["resumes"] = options["strict"] or len(clients) > 1  # or else a repeat would skip a failed watch
    roll_out(clients, form, lambda progress: _apply(progress, folder, form, options))


def _apply(progress: Progress, folder: Folder, form: str, options: dict[str, Any]) -> None:
    api = progress.api
    report = say if form != "json" else lambda *_: None
    plan = folder.plan(api, options["since"])
    for _ in range(BASELINE_WAITS_MAX):
        if not (options["watch"] and (wait_s := plan.get("BaselineInS"))):
            break
        say(f"Waiting {wait_s}s, until the leader has measured the calls to compare with.", err=True)
        with working("Measuring the calls"):
            time.sleep(wait_s)
        plan = folder.plan(api, options["since"])
    report(*plan_lines(plan))
    accepted = [*options["accept"], *[Risk.BLIND] * (not options["watch"])]
    if why := apply_error(plan["Warnings"], plan.get("Accept", ""), accepted, strict=options["strict"]):
        progress.document = {**plan, "Number": 0, "Watch": None}
        raise click.ClickException(why)
    request = {
        "Since": plan["Since"],
        "Watch": options["watch"],
        "AcceptDenials": options["accept_denials"],
        "Strict": options["strict"],
        "Accept": options["accept"],
    }
    done = _write_change(progress, folder, request, options["note"])
    number = done["Number"]
    watched = options["resumes"] and done.get("Unsettled")
    progress.number = watched or number
    progress.document = {**plan, "Number": number, "Watch": None}
    is_watched = watched or (number and options["watch"])
    progress.state = "watching" if is_watched else "applied" if number else "unchanged"
    if watched:
        report(
            f"Change {watched} wrote these entries, and has not passed its watch. See --accept failed-watch."
        )
    elif number:
        report(f"Applied as change {number}. To undo it: weft config undo {number}{api.cluster_flag}")
    elif plan["Entries"]:
        report("No change: somebody else has just made it.")
    if unconfirmed := confirm_enforced(api):
        progress.document["Unconfirmed"] = unconfirmed
    if number and options["watch"]:
        report(f"The leader watches it for {options['watch']}, even if you stop this command.")
    if is_watched:
        watch = _await_verdict(api, progress.number)
        progress.document["Watch"] = watch
        progress.state, progress.exit_code = RESULTS.get(watch["Outcome"], NEEDS_ATTENTION)
        report(format_verdict(progress.number, watch))


@working("Writing the change")
def _write_change(progress: Progress, folder: Folder, request: dict[str, Any], note: str) -> Applied:
    api = progress.api
    progress.state = "unknown"
    try:
        done: Applied = folder.apply(api, request, note)
    except (ApiError, Unavailable) as error:
        if isinstance(error, ApiError) and error.status < 500:
            progress.state = "failed"
            raise
        raise Unavailable(
            f"{error}; the change may have been applied, see: weft config history{api.cluster_flag}"
        ) from None
    return done


@working("The leader watches the change")
def _await_verdict(api: ApiClient, number: int) -> ChangeWatch:
    answered_s = time.monotonic()
    while True:
        time.sleep(POLL_INTERVAL_S)
        try:
            change: Change = api.get(f"/v1/mesh/change/{number}", brief="")
        except (ApiError, Unavailable) as error:
            is_final = isinstance(error, ApiError) and error.status < 429
            if is_final or time.monotonic() - answered_s > OUTAGE_S:
                raise Unavailable(
                    f"{error}; the watch continues, see: weft config diff {number}{api.cluster_flag}"
                ) from None
            continue
        answered_s = time.monotonic()
        assert change["Watch"]  # the apply has asked for one
        if change["Watch"]["Outcome"] != "watching" and not change["Watch"].get("Checking"):
            return change["Watch"]
