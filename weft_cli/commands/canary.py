"""`weft canary`: shifts traffic to a new version in steps while that version stays healthy."""

import json
import sys
import time
from collections.abc import Iterator, Mapping
from typing import Any

import click

from weft.answers import Json
from weft.answers.traffic import CanaryEntry, CanaryEvent, Graph, ListedCanary
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.durations import format_duration, parse_duration_s
from weft.kernel.errors import Unavailable, WeftError
from weft.protocol.automatic_steps import PATIENCE_INTERVALS, step_timeout_s

from ..client import name_completion
from ..client.api_options import api_options
from ..client.conditional import if_unchanged, repeat_if_changed
from ..client.suggestions import LOOKUP_TIMEOUT_S, warn_unknown_services
from ..options.aliases import command_alias, flag_alias
from ..options.basic import GroupedCommand, percent
from ..views.automatic_steps import candidate_of, is_stuck
from ..views.output import say, show, show_json, show_result, takes_format, warn_if_acl_filtered
from .chaos import note_blind_conditions, services_in_conditions

KIND = "service-canary"
POLL_S = 1.0  # how often --watch polls; the registry evaluates canaries at the same interval
OUTAGE_S = 120.0  # how long --watch keeps polling a registry that is down or has no leader
PROGRESS_S = 30.0  # the interval of progress lines while no event occurs
ACTIVE = ("running", "paused")
COLUMNS = ("Service", "To", "Phase", "Weight", "Step", "Requests", "Errors", "p99", "Next")


@click.group()
def command() -> None:
    """Shift a service's traffic to a new version in steps. Roll back if that version fails.

    The registry's leader moves the calls, and judges by the sidecars' metrics. See docs/guides/canaries.md.

    \b
    weft canary start orders --version 1.4.2
    weft canary status orders --watch
    weft canary rollback orders
    """


def _parse_steps(_context: click.Context, option: click.Parameter, value: str) -> list[float]:
    try:
        return [float(part.strip().removesuffix("%")) for part in value.split(",")]
    except ValueError:
        raise click.BadParameter(
            f"{value!r}: must be rising percentages, such as 1,5,25,50,100", param=option
        ) from None


_STICKY = {"header": "header", "cookie": "cookie", "query": "query_parameter"}


def _parse_sticky(_context: click.Context, option: click.Parameter, value: str | None) -> list[Json]:
    if not value:
        return []
    kind, _, name = value.partition(":")
    if kind not in _STICKY or not name:
        raise click.BadParameter(f"{value!r}: must be header:NAME, cookie:NAME or query:NAME", param=option)
    return [{"Field": _STICKY[kind], "FieldValue": name}]


@command.command(cls=GroupedCommand)
@click.argument("service", shell_complete=name_completion.complete_services)
@click.option(
    "--version",
    default="",
    metavar="VERSION",
    help="The new instances have this `version` in their metadata. They need not exist yet.",
)
@click.option(
    "--to",
    "subset",
    default="",
    metavar="SUBSET",
    help="In place of --version: a subset of the service-resolver. The canary then edits the splitter.",
)
@click.option(
    "--from",
    "stable",
    default="",
    metavar="SUBSET",
    help="With --to: the current subset.  [default: from the splitter, or the resolver's DefaultSubset]",
)
@click.option(
    "--steps",
    default="1,5,25,50,100",
    show_default=True,
    callback=_parse_steps,
    metavar="PERCENT,...",
    help="The new version's share of the calls at each step.",
)
@click.option(
    "--interval", default="1m", show_default=True, metavar="DURATION", help="How long each step is watched."
)
@click.option(
    "--max-error-rate",
    "errors",
    type=percent,
    metavar="PERCENT",
    help="Roll back if the new version's error rate is higher.  [default: compare with the old version]",
)
@click.option(
    "--max-4xx-rate",
    "client_errors",
    type=percent,
    metavar="PERCENT",
    help="Roll back if the new version's share of 4xx is higher.  [default: compare with the old version]",
)
@click.option(
    "--max-p99",
    default="",
    metavar="DURATION",
    help="Roll back if the new version's p99 latency is higher. 10s at most.  [default: compare with the old "
    "version]",
)
@click.option(
    "--no-compare",
    is_flag=True,
    help="Do not compare with the old version. --max-error-rate then defaults to 1%.",
)
@click.option(
    "--stop-if",
    "conditions",
    multiple=True,
    metavar="CONDITION",
    help="Roll back on this condition, such as 'web error-rate>1%' or 'web p99>500ms'. May be repeated.",
)
@click.option(
    "--min-requests",
    default=100,
    show_default=True,
    type=click.IntRange(1, 1_000_000),
    metavar="N",
    help="A step passes only after the new version has answered this many calls without a failure.",
)
@click.option(
    "--patience",
    default="",
    metavar="DURATION",
    help="Roll back if a step does not pass, or no instance of --version comes, in this time.  [default: 10 "
    "intervals, or more if calls are few; 15m for the instance]",
)
@click.option(
    "--sticky",
    callback=_parse_sticky,
    metavar="KIND:NAME",
    help="header:NAME, cookie:NAME or query:NAME. Requests with the same value go to the same version. A "
    "later step moves them only towards the new version.  [default: the splitter's setting, else "
    "random]",
)
@click.option(
    "--watch", is_flag=True, help="Show progress until the canary ends. Exit 1 unless it was promoted."
)
@api_options
@takes_format
def start(
    api: ApiClient,
    form: str,
    service: str,
    version: str,
    subset: str,
    stable: str,
    steps: list[float],
    interval: str,
    errors: float | None,
    client_errors: float | None,
    max_p99: str,
    no_compare: bool,
    conditions: tuple[str, ...],
    min_requests: int,
    patience: str,
    sticky: list[Json],
    watch: bool,
) -> None:
    """Start a canary of SERVICE.

    At the end of each step, the leader compares the new version's failures, 4xx and latency with the old
    version's. Each --max-* option replaces one of these comparisons with a fixed limit. If the step passes,
    the next one starts. After the last step, the leader promotes the canary.

    The leader rolls back at once if the new version is significantly worse. It also rolls back if a
    step does not pass in time, as when calls hang or no instance is healthy.

    To change the limits of a running canary, run this command again with all its options. An omitted
    option returns to its default. The versions and the steps cannot change.
    """
    if bool(version) == bool(subset):
        raise click.UsageError("give either --version or --to")
    entry: Json = {
        "Kind": KIND,
        "Name": service,
        **({"Version": version} if version else {"ServiceSubset": subset}),
        "StableSubset": stable,
        "Steps": steps,
        "Interval": interval,
        "MaxErrorPercent": errors,
        "MaxP99": max_p99,
        "MinRequests": min_requests,
        "Patience": patience,
        "Sticky": sticky,
        "Max4xxPercent": client_errors,
        "NoCompare": no_compare,
        "StopIf": conditions,
    }
    warn_unknown_services(api, service, *services_in_conditions(conditions))
    old = _active_canary(api, service)
    _call_api(service, lambda: api.call("PUT", "/v1/config", {}, entry))
    shares = ", ".join(f"{step:g} %" for step in steps)
    candidate = version or subset
    text = f"Started a canary of {service}. {candidate} gets these shares of the calls in turn: {shares}."
    if version:
        wait_s = step_timeout_s(parse_duration_s(interval), parse_duration_s(patience or "0"), is_deploy=True)
        text += f" It waits up to {format_duration(wait_s)} for a healthy instance of {version}."
    if old and (new := _active_canary(api, service)):
        text = f"Updated the {new['Status']['Phase']} canary of {service}. {_describe_changes(old, new)}"
    if not (watch and form == "json"):
        show_result(form, entry, text)
    if subset and sticky != (old.get("Sticky", []) if old else []):
        _warn_of_unused_sticky(api, service, sticky)
    _warn_if_permissive(api, service)
    note_blind_conditions(api, service, conditions, "the canary goes on without it")
    if note := low_traffic_note(_request_rate(api, service), steps, min_requests, interval, patience):
        say(note, err=True)
    if watch:
        _watch(api, service, form)


def _active_canary(api: ApiClient, service: str) -> CanaryEntry | None:
    """Returns the service's running or paused canary. Only a message depends on it, so no error is raised."""
    try:
        row: CanaryEntry = api.fresh_copy(LOOKUP_TIMEOUT_S).get(f"/v1/config/{KIND}/{service}")
    except WeftError:
        return None
    return row if row["Status"]["Phase"] in ACTIVE else None


def _describe_changes(old: Mapping[str, object], new: Mapping[str, object]) -> str:
    def format_value(row: Mapping[str, object], key: str) -> str:
        return json.dumps(row[key]) if key in row else "the default"

    keys = (
        key for key in {**old, **new} if key not in ("Status", "ModifyIndex") and old.get(key) != new.get(key)
    )
    changes = " ".join(
        f"{key} changed from {format_value(old, key)} to {format_value(new, key)}." for key in keys
    )
    return changes or "Nothing changed."


def _warn_of_unused_sticky(api: ApiClient, service: str, sticky: list[Json]) -> None:
    """Warns if the service-splitter's Sticky (session affinity) differs from the requested `sticky`.

    A canary writes the splitter only at a step, and then keeps any Sticky that the splitter already has.
    """
    try:
        client = api.fresh_copy(LOOKUP_TIMEOUT_S)
        used = client.get(f"/v1/config/service-splitter/{service}").get("Sticky", [])
    except WeftError:
        return
    if used and used != sticky:
        current = json.dumps(used)
        say(f"warning: the splitter keeps its Sticky {current}; edit the splitter after the canary", err=True)
    elif used != sticky:
        say("note: Sticky takes effect with the next step", err=True)


def _warn_if_permissive(api: ApiClient, service: str) -> None:
    try:
        defaults = api.fresh_copy(LOOKUP_TIMEOUT_S).get(f"/v1/config/service-defaults/{service}")
    except WeftError:
        return
    if defaults.get("MutualTLSMode") == "permissive":
        say(
            f"warning: {service} is permissive: neither the shares nor a rollback steer its plaintext "
            "callers. They call the new version for as long as its instances pass",
            err=True,
        )


def _request_rate(api: ApiClient, service: str) -> float | None:
    api = api.fresh_copy(LOOKUP_TIMEOUT_S)
    try:
        graph: Graph = api.get("/v1/mesh/graph", service=service, window="10s")
    except WeftError:
        return None
    if api.acl_filter_hint(is_empty=not graph["Edges"]):  # the rate leaves out callers that ACLs hide
        return None
    return float(sum(row["RequestsPerSecond"] for row in graph["Services"] if row["Name"] == service))


def low_traffic_note(
    rate: float | None, steps: list[float], min_requests: int, interval: str, patience: str = ""
) -> str:
    """Returns a note if the traffic is too low to reach `min_requests` within the first interval."""
    if rate is None:
        return ""
    if not rate:
        return f"note: the service gets no calls now, and a step needs {min_requests} to pass"
    step = max((weight for weight in steps if weight < 100), default=100.0)
    first_s, needed_s = (min_requests / rate / weight * 100 for weight in (steps[0], step))
    if first_s <= parse_duration_s(interval):
        return ""
    note = (
        f"note: the last 10s had {rate:.3g} calls a second; at that rate, {min_requests} calls take "
        f"{format_duration(round(first_s))} at {steps[0]:g} %"
    )
    if step == steps[0]:
        return f"{note}; --patience must allow it"
    later = f"{format_duration(round(needed_s))} at {step:g} %"
    # The leader skips a step that needs over half of the patience.
    patience_s = parse_duration_s(patience or "0") or PATIENCE_INTERVALS * parse_duration_s(interval)
    skipped = f"; the {steps[0]:g} % step will advance early" if first_s > patience_s / 2 else ""
    return f"{note} and {later}{skipped}"


def _call_api(service: str, ask: Any) -> Any:
    try:
        return ask()
    except ApiError as refusal:
        if refusal.status == 404:
            raise click.ClickException(f"no canary of {service}; see: weft canary status") from None
        raise click.ClickException(refusal.text or str(refusal)) from None


@command.command()
@click.argument("service", default="", shell_complete=name_completion.complete_services)
@click.option(
    "--watch",
    is_flag=True,
    help="Show progress until the canary of SERVICE ends. Exit 1 unless it was promoted.",
)
@api_options
@takes_format
def status(api: ApiClient, form: str, service: str, watch: bool) -> None:
    """Show the canary of SERVICE with its history, or list all canaries."""
    if watch and not service:
        raise click.UsageError("--watch requires a SERVICE argument")
    if watch:
        _watch(api, service, form)
        return
    rows = _fetch_canaries(api, service)
    show(form, rows, COLUMNS, [_status_row(row) for row in rows], "no canaries")
    if service and form == "text":
        if losers := rows[0].get("Status", {}).get("Losers"):
            say("", f"These versions get calls only if no other can serve: {', '.join(losers)}")
        say("")
        show(
            form,
            rows,
            ("Time", "Event", "Weight", "Reason"),
            [_event_row(event) for event in _history(rows[0])],
        )


@command.command("list")
@api_options
@takes_format
@click.pass_context
def list_all(context: click.Context, api: ApiClient, form: str) -> None:
    """List all canaries."""
    context.invoke(status, api=api, form=form)


def _fetch_canaries(api: ApiClient, service: str) -> list[ListedCanary]:
    query = {"service": service} if service else {}
    rows: list[ListedCanary] = api.call("GET", "/v1/mesh/canaries", query)
    if service and not rows:
        visible = " is visible" if warn_if_acl_filtered(is_empty=True) else ""
        raise click.ClickException(f"no canary of {service}{visible}; see: weft canary status")
    return rows


def _status_row(row: ListedCanary) -> tuple[str, ...]:
    state = row.get("Status", {})
    live = row.get("Live")
    reason = next((event.get("Reason") for event in _history(row)[-1:]), None)
    return (
        row["Name"],
        candidate_of(row),
        state.get("Phase", ""),
        "-" if state.get("Phase") == "ended" else _format_weight(row),  # a user has set the weights
        f"{state.get('Step', 0)}/{len(row['Steps'])}",
        str(live["Requests"]) if live else "-",
        f"{live['ErrorRate'] * 100:.2f} %" if live and live["Requests"] else "-",
        f"{live['P99Ms']:.1f} ms" if live and live["Requests"] else "-",
        (live and live["Next"]) or (f"nothing; finished ({reason})" if reason else ""),
    )


def _format_weight(row: ListedCanary) -> str:
    shares = sorted({row["LeastWeight"], row["MostWeight"]}) if "MostWeight" in row else ()
    by_route = f" ({' to '.join(f'{share:g}' for share in shares)} % by its routes)" if shares else ""
    return f"{row['Weight']:g} %{by_route}"


def _history(row: CanaryEntry) -> list[CanaryEvent]:
    return row.get("Status", {}).get("History", [])


def _event_row(event: CanaryEvent) -> tuple[str, ...]:
    return event["Time"], event["Event"], f"{event.get('Weight', 0):g} %", event.get("Reason", "")


def _watch(api: ApiClient, service: str, form: str) -> None:
    """Shows the canary until it ends. Raises ClickException unless it was promoted."""
    rows = _poll(api, service)
    if form == "json":
        row = _log_progress(rows, err=True)
        show_json(row)
    elif sys.stdout.isatty():
        from ..views.canary import show_live

        row = show_live(rows)
    else:
        row = _log_progress(rows, err=False)
    if (phase := row.get("Status", {}).get("Phase")) != "promoted":
        phase = "is stuck" if is_stuck(row) else phase
        raise click.ClickException(f"canary of {service} {phase}: {_history(row)[-1].get('Reason', '')}")


def _poll(api: ApiClient, service: str) -> Iterator[ListedCanary]:
    """Yields the canary each second until it ends. Tolerates an election or a restart of the registry."""
    row = _fetch_canaries(api, service)[0]
    answered_at = time.monotonic()
    yield row
    while row.get("Checking") or (row.get("Status", {}).get("Phase") in ACTIVE and not is_stuck(row)):
        time.sleep(POLL_S)
        try:
            row = _fetch_canaries(api, service)[0]
            answered_at = time.monotonic()
        except (Unavailable, ApiError) as error:
            is_refused = isinstance(error, ApiError) and error.status < 500 and error.status != 429
            if is_refused or time.monotonic() - answered_at > OUTAGE_S:
                raise
        else:
            yield row


def _log_progress(rows: Iterator[ListedCanary], *, err: bool) -> ListedCanary:
    """Prints events and periodic progress as plain lines, for a CI log. Returns the canary's last state."""
    printed: list[CanaryEvent] = []
    printed_at = time.monotonic()
    for row in rows:
        lines = ["  ".join(_event_row(event)) for event in _history(row) if event not in printed]
        if not lines and "Live" in row and time.monotonic() - printed_at >= PROGRESS_S:
            lines = [f"  at {row['Weight']:g} %: {row['Live']['Next']}"]
        if lines:
            say(*lines, err=err)
            printed = _history(row)
            printed_at = time.monotonic()
    return row


@flag_alias("--note", of="--reason")
@command.command()
@click.argument("service", shell_complete=name_completion.complete_services)
@click.option("--reason", default="", metavar="TEXT", help="A note for the canary's history.")
@click.option(
    "--only", default="", metavar="VERSION", help="Do nothing unless the last canary was for this version."
)
@click.option("--force", is_flag=True, help="Roll back even if the old version is not known to serve.")
@api_options
@takes_format
def rollback(api: ApiClient, form: str, service: str, reason: str, only: str, force: bool) -> None:
    """Return all calls of SERVICE to the old version, even after a promotion.

    The command succeeds if the canary is rolled back or aborted already, unless a later change sends calls
    to the new version.
    """
    body = {"Reason": reason, "Force": force}
    _call_api(service, lambda: repeat_if_changed(lambda: _roll_back(api, form, service, only, body)))


def _roll_back(api: ApiClient, form: str, service: str, only: str, body: Mapping[str, object]) -> None:
    rows: list[ListedCanary] = api.call("GET", "/v1/mesh/canaries", {"service": service})
    if only:
        if not rows and (hidden := api.acl_filter_hint(is_empty=True)):
            raise click.ClickException(f"no canary of {service} is visible: {hidden}")
        if not rows or candidate_of(rows[0]) != only:
            show_result(form, {}, f"Nothing to roll back: {service} has no canary of {only}")
            return
    query = if_unchanged(rows[0]) if rows else {}
    entry: CanaryEntry = api.call("PUT", f"/v1/mesh/canary/rollback/{service}", query, body)
    done = f"Rolled back the canary of {service}"
    if rows and (phase := rows[0].get("Status", {}).get("Phase")) in ("rolled-back", "aborted"):
        done = f"The canary of {service} was already {phase.replace('-', ' ')}"
    effect = f"It sends no calls to {candidate_of(entry)}"
    if version := entry.get("Version"):
        is_held = version in entry["Status"].get("Losers", ())
        effect = f"{effect}, unless nothing else can serve" if is_held else f"It no longer steers {version}"
    show_result(form, entry, f"{done}. {effect}.")


def _add_subcommand(verb: str, done: str, help_text: str) -> None:
    @flag_alias("--note", of="--reason")
    @command.command(verb, help=help_text)
    @click.argument("service", shell_complete=name_completion.complete_services)
    @click.option("--reason", default="", metavar="TEXT", help="A note for the canary's history.")
    @api_options
    @takes_format
    def run(api: ApiClient, form: str, service: str, reason: str) -> None:
        body = {"Reason": reason} if reason else None
        entry: CanaryEntry = _call_api(
            service, lambda: api.call("PUT", f"/v1/mesh/canary/{verb}/{service}", {}, body)
        )
        weight = entry["Status"]["History"][-1].get("Weight", 0)
        share = f"{candidate_of(entry)} gets {weight:g} % of the calls"
        show_result(form, entry, f"{done.capitalize()} the canary of {service}. {share}.")


_add_subcommand("abort", "aborted", "Stop the canary of SERVICE, and return all calls to the old version.")
command_alias(command, "stop")(command.commands["abort"])
_add_subcommand(
    "pause", "paused", "Hold the canary of SERVICE at its current step. Clear harm still rolls it back."
)
_add_subcommand("resume", "resumed", "Resume the canary of SERVICE. Its current step starts over.")
_add_subcommand(
    "promote",
    "promoted",
    "Promote the canary of SERVICE now. It moves to its last step without further checks, and ends.",
)
