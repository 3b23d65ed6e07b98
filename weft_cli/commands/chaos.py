"""`weft chaos`: starts and stops fault-injection experiments."""

import hashlib
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import click
import orjson

from weft.answers.traffic import Experiment, Graph, Stopped
from weft.api_client.client import ApiClient
from weft.kernel.errors import WeftError
from weft.kernel.grpc_status import STATUSES
from weft.protocol.automatic_steps import QUIET_SPAN_S, REQUESTS_MIN

from ..client import name_completion
from ..client.api_options import api_options
from ..client.suggestions import LOOKUP_TIMEOUT_S
from ..client.writes import show_write, write
from ..options.aliases import command_alias
from ..options.basic import GroupedCommand, parse_pair, percent
from ..views.output import say, show, show_json, takes_format, warn_if_acl_filtered

EXPERIMENT = "/v1/mesh/chaos/experiment"
EXPERIMENTS = "/v1/mesh/chaos/experiments"
CONDITIONS = (
    "Stop early on this condition: 'error-rate>5%', 'p99>500ms', or for another service 'web error-rate>1%'. "
    "May be repeated."
)
WATCHED = re.compile(r" *(\S+) +[a-z0-9-]+ *>")  # the service that a stop condition names
UNITS = {"": 1, "k": 1000, "m": 1000_000, "ki": 1024, "mi": 1024 * 1024}


@click.group()
def command() -> None:
    """Run fault-injection experiments. Every experiment has a time limit."""


@command.command(cls=GroupedCommand)
@click.argument("service", shell_complete=name_completion.complete_services)
@click.option(
    "--name",
    metavar="NAME",
    help="The experiment's name.  [default: SERVICE, a hash of the other flags, and a number if needed]",
)
@click.option("--abort", metavar="STATUS", help="Answer with this HTTP status code or gRPC status name.")
@click.option(
    "--delay",
    metavar="DELAY",
    help="Delay requests by 200ms, 100ms..2s (uniform), 200ms+-50ms (normal) or ~200ms (exponential).",
)
@click.option("--bandwidth", metavar="BYTES", help="Limit the response body to BYTES per second: 64k, 1Mi.")
@click.option("--reset", is_flag=True, help="Reset the stream, or the connection for TCP.")
@click.option(
    "--percent",
    "share",
    type=percent,
    default="100%",
    show_default=True,
    metavar="PERCENT",
    help="The share of the requests that get the fault.",
)
@click.option(
    "--from",
    "sources",
    multiple=True,
    metavar="SERVICE",
    help="Only calls from this service. May be repeated.",
)
@click.option("--path", metavar="PREFIX", help="Only paths that begin with PREFIX.")
@click.option(
    "--method", "methods", multiple=True, metavar="METHOD", help="Only this HTTP method. May be repeated."
)
@click.option(
    "--header",
    "headers",
    multiple=True,
    metavar="NAME=VALUE",
    help="Only requests with this header. All given headers must match. May be repeated.",
)
@click.option(
    "--grpc",
    metavar="SERVICE/METHOD",
    help="Only these calls: shop.Orders/Get or shop.Orders/ for all its methods.",
)
@click.option(
    "--for",
    "duration",
    default="5m",
    show_default=True,
    metavar="DURATION",
    help="How long the experiment runs, 24h at most.",
)
@click.option("--stop-if", "conditions", multiple=True, metavar="CONDITION", help=CONDITIONS)
@api_options
@takes_format
def start(
    api: ApiClient,
    form: str,
    service: str,
    name: str | None,
    duration: str,
    conditions: tuple[str, ...],
    **params: Any,
) -> None:
    """Start an experiment on requests to SERVICE.

    The sidecar of each instance injects the fault. Sidecars receive the end time with the fault, so they stop
    on time even if the registry is down.

    The leader evaluates --stop-if every second, using the last 10 s of the sidecars' measurements. Injected
    failures do not count as errors, but calls that time out do. Injected delays count as latency.
    The token needs service:write. While the same experiment runs, a repeat changes nothing.

      weft chaos start orders --abort 503 --percent 10% --from web --for 5m --stop-if 'error-rate>5%'
    """
    body = {
        "Service": service,
        "Duration": duration,
        "StopIf": list(conditions),
        "Fault": _build_fault(**params),
    }
    body["Name"] = name or f"{service}-{hashlib.sha256(orjson.dumps(body)).hexdigest()[:6]}"
    answer = write(api, "PUT", EXPERIMENT, {} if name else {"numbered": ""}, body)
    experiment: Experiment = answer["Result"]
    note_blind_conditions(api, service, conditions, f"the experiment ends if that lasts {QUIET_SPAN_S} s")
    text = f"Started the experiment {experiment['Name']} on {service}. It ends at {experiment['EndsAt']}."
    hint = f"Stop it with: weft chaos stop {experiment['Name']}{api.cluster_flag}"
    show_write(form, experiment, text, hint, has_changed=answer["Changed"])


def services_in_conditions(conditions: tuple[str, ...]) -> list[str]:
    return [match[1] for condition in conditions if (match := WATCHED.match(condition))]


def note_blind_conditions(api: ApiClient, service: str, conditions: tuple[str, ...], effect: str) -> None:
    """Names each stop condition whose service has too few calls for it. `effect` ends the message."""
    if not conditions:
        return
    client = api.fresh_copy(LOOKUP_TIMEOUT_S)
    try:
        graph: Graph = client.get("/v1/mesh/graph", window=f"{QUIET_SPAN_S}s", edges="false")
    except WeftError:
        return
    calls = {row["Name"]: row["Requests"] - row["Refused"] for row in graph["Services"]}
    visible = " that this token may see" if client.acl_filter_hint(is_empty=False) else ""
    for condition in conditions:
        (name,) = services_in_conditions((condition,)) or [service]
        if (count := calls.get(name, 0)) < REQUESTS_MIN:
            say(
                f"note: the stop condition {condition!r} protects nothing now: it needs {REQUESTS_MIN} calls "
                f"through the mesh in {QUIET_SPAN_S} s, and {name} got {count}{visible}; {effect}",
                err=True,
            )


def _build_fault(
    abort: str | None,
    delay: str | None,
    bandwidth: str | None,
    reset: bool,
    share: float,
    sources: tuple[str, ...],
    path: str | None,
    methods: tuple[str, ...],
    headers: tuple[str, ...],
    grpc: str | None,
) -> dict[str, Any]:
    if not (abort or delay or bandwidth or reset):
        raise click.UsageError("no fault specified; pass --abort, --delay, --bandwidth or --reset")
    if not share:
        raise click.BadParameter("must be more than 0%", param_hint="--percent")
    fault: dict[str, Any] = {"Percent": share, "Reset": reset}
    if abort:
        fault["Abort"] = _parse_abort(abort)
    if delay:
        fault["Delay"] = parse_delay(delay)
    if bandwidth:
        fault["BytesPerSecond"] = _parse_bandwidth(bandwidth)
    rules = {
        "PathPrefix": path,
        "Methods": list(methods),
        "Header": [
            dict(zip(("Name", "Exact"), parse_pair(header, "--header"), strict=True)) for header in headers
        ],
    }
    http = {key: value for key, value in rules.items() if value}
    match: dict[str, Any] = {"HTTP": http} if http else {}
    if grpc:
        match["GRPC"] = _parse_grpc_match(grpc)
    if sources:
        match["Sources"] = list(sources)
    return fault | ({"Match": match} if match else {})


def _parse_abort(text: str) -> dict[str, int]:
    word = text.upper().removeprefix("GRPC:")
    if word in STATUSES[1:]:
        return {"GRPCStatus": STATUSES.index(word)}
    if text.isascii() and text.isdigit() and 200 <= int(text) < 600:
        return {"HTTPStatus": int(text)}
    raise click.BadParameter(f"{text[:40]!r}: must be a status like 503 or UNAVAILABLE", param_hint="--abort")


_DELAYS = (
    (re.compile(r"(?P<Min>[^~+]+?)\.\.(?P<Max>[^~+]+)"), "uniform"),
    (re.compile(r"(?P<Mean>[^~+.]+)\+-(?P<Deviation>[^~+]+)"), "normal"),
    (re.compile(r"~(?P<Mean>[^~+]+)"), "exponential"),
    (re.compile(r"(?P<Fixed>[^~+]+)"), "fixed"),
)


def parse_delay(text: str) -> dict[str, str]:
    """Parses --delay into the Delay of a service-faults entry. The registry validates the durations."""
    for pattern, distribution in _DELAYS:
        if match := pattern.fullmatch(text.strip()):
            return {"Distribution": distribution, **match.groupdict()}
    raise click.BadParameter(
        f"{text[:40]!r}: must be like 200ms, 100ms..2s, 200ms+-50ms or ~200ms", param_hint="--delay"
    )


def _parse_bandwidth(text: str) -> int:
    match = re.fullmatch(r"(\d{1,10})([km]i?)?b?", text.lower())
    if not match:
        raise click.BadParameter(f"{text[:40]!r}: must be bytes/s, such as 64k", param_hint="--bandwidth")
    return int(match[1]) * UNITS[match[2] or ""]


def _parse_grpc_match(text: str) -> dict[str, str]:
    service, slash, method = text.strip("/").partition("/")
    if not service:
        raise click.BadParameter(f"{text[:80]!r}: must be SERVICE/METHOD", param_hint="--grpc")
    return {"Service": service, **({"Method": method} if slash and method else {})}


@command.command("list")
@click.option("--all", "ended", is_flag=True, help="Include experiments that ended within the last hour.")
@api_options
@takes_format
def list_all(api: ApiClient, form: str, ended: bool) -> None:
    """List running experiments."""
    experiments: list[Experiment] = api.get(EXPERIMENTS)
    shown = [experiment for experiment in experiments if ended or experiment["Status"] == "running"]
    rows = [
        (
            experiment["Name"],
            experiment["Service"],
            experiment["Status"],
            describe_fault(experiment["Fault"]),
            experiment["EndsAt"],
            experiment["Reason"],
        )
        for experiment in shown
    ]
    columns = ("Name", "Service", "Status", "Fault", "EndsAt", "Reason")
    show(form, shown, columns, rows, "no experiments" if ended else "no experiment is running")
    if form == "json":
        return
    for experiment in shown:
        if "Effect" in experiment and not experiment["Injected"]:
            say(f"note: {experiment['Name']}: {experiment['Effect']}", err=True)


@command.command()
@click.argument("name", required=False)
@api_options
@takes_format
@click.pass_context
def status(context: click.Context, api: ApiClient, form: str, name: str | None) -> None:
    """Show the state of the experiment NAME, or list all experiments.

    The output has the current value of each stop condition, or the reason why the experiment ended.
    """
    if name is None:
        context.invoke(list_all, api=api, form=form, ended=True)
        return
    experiments: list[Experiment] = api.get(EXPERIMENTS)
    experiment = next((row for row in experiments if row["Name"] == name), None)
    if experiment is None:
        warn_if_acl_filtered(is_empty=True)
        raise click.ClickException(f"no experiment {name}; see: weft chaos list --all")
    if form == "json":
        show_json(experiment)
        return
    subject = f"The experiment {name} on {experiment['Service']}"
    if experiment["Status"] == "running":
        say(f"{subject} is running until {experiment['EndsAt']}.")
    else:
        # Reason is empty if the time limit has passed but the leader has not recorded the end yet.
        reason = experiment["Reason"] or "its time was up"
        say(f"{subject} ended at {experiment['EndedAt'] or experiment['EndsAt']}. Reason: {reason}.")
    owner = f" by {experiment['Owner']}" if experiment["Owner"] else ""
    say(
        f"It was started at {experiment['StartedAt']}{owner}.",
        f"Its fault {describe_fault(experiment['Fault'])}.",
        experiment["Effect"],
    )
    for observation in experiment["Observed"]:
        say(f"It stops if {observation['Condition']}. Now: {observation['Told']}.")


_DELAY_WORDS = {
    "fixed": "{Fixed}",
    "uniform": "{Min} to {Max}",
    "normal": "{Mean} +- {Deviation}",
    "exponential": "{Mean} on average",
}


def describe_fault(fault: dict[str, Any]) -> str:
    """Describes a fault, as in "delays 10 % of the requests by 5s"."""
    effects = []
    if delay := fault.get("Delay"):
        words = _DELAY_WORDS[delay.get("Distribution") or "fixed"]
        effects.append(("delays", " by " + words.format_map(defaultdict(lambda: "0s", delay))))
    if abort := fault.get("Abort"):
        effects.append(("aborts", f" with {abort.get('HTTPStatus') or STATUSES[abort['GRPCStatus']]}"))
    if rate := fault.get("BytesPerSecond"):
        effects.append(("slows", f" to {rate} bytes/s"))
    if fault.get("Reset"):
        effects.append(("resets", ""))
    share = f"{fault.get('Percent', 100):g} % of the requests"
    does = " and ".join(f"{verb} {'them' if at else share}{how}" for at, (verb, how) in enumerate(effects))
    terms = " and ".join(_describe_match(fault.get("Match") or {}))
    return f"{does}, if {terms}" if terms else does


def _describe_match(match: dict[str, Any]) -> Iterator[str]:
    """Yields a phrase for each match condition of a fault. Uses JSON if no flag sets the condition."""
    http = dict(match.get("HTTP", {}))
    if sources := match.get("Sources"):
        yield f"the caller is {' or '.join(sources)}"
    if grpc := match.get("GRPC"):
        yield f"the gRPC call is {grpc.get('Service') or '*'}/{grpc.get('Method') or '*'}"
    if prefix := http.pop("PathPrefix", ""):
        yield f"the path begins with {prefix}"
    if methods := http.pop("Methods", ()):
        yield f"the method is {' or '.join(methods)}"
    if all(header.keys() == {"Name", "Exact"} for header in http.get("Header", ())):
        yield from (f"the header {header['Name']} is {header['Exact']}" for header in http.pop("Header", ()))
    if http:
        yield f"the request matches {orjson.dumps(http).decode()}"


@command_alias(command, "abort")
@command.command()
@click.argument("name", required=False)
@click.option("--all", "everything", is_flag=True, help="Stop every running experiment.")
@api_options
@takes_format
@click.pass_context
def stop(context: click.Context, api: ApiClient, form: str, name: str | None, everything: bool) -> None:
    """Stop the experiment NAME now, or all with --all."""
    if bool(name) == everything:
        raise click.UsageError("specify either an experiment name or --all")
    answer: Stopped = api.call("DELETE", EXPERIMENTS if everything else f"{EXPERIMENT}/{name}")
    lines = [f"Stopped the experiment {stopped_name}." for stopped_name in answer["Stopped"]]
    if not lines:
        lines = ["No experiment was running." if everything else f"The experiment {name} has ended."]
    show_write(form, answer, *lines, has_changed=bool(answer["Stopped"]))
    if answer["Denied"]:
        say(f"The token may not stop these experiments: {', '.join(answer['Denied'])}", err=True)
        context.exit(1)
