"""Builds the routing and limit settings that both the App Mesh and the Istio translator need."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from registry.config_entries.service_defaults import OVERRIDES_MAX, UpstreamConfig
from weft.answers import Json
from weft.proxy_rules.routes import ALL
from weft.proxy_rules.targets import PENDING_DEFAULT

from .plan import Key, Level, Plan, compact
from .source import Field
from .validation import prune_block

PENDING_REQUESTS_MAX = 65_536  # the registry's maximum
REQUESTS_MAX = 1_000_000  # the registry's maximum; a higher limit becomes no limit
OTHER_DEFAULTS = (
    "By default, Weft ejects an instance after 5 failures in a row, "
    f"and lets {PENDING_DEFAULT} requests wait. Without a RetryBudget, it retries a fifth of the requests "
    "at most."
)
NO_ROUTE = "no-route"
"""The name of a service without instances. Requests that the old mesh would reject go there, and fail."""
NO_RETRY_BUDGET = {"Percent": 100, "Min": 10_000}  # in effect unlimited: the registry's maximum values
NO_QUEUE = (
    "The plan limits concurrent requests to the number of HTTP/1.1 connections. "
    "Further requests get 503 at once, and do not wait."
)
Weighted = Sequence[tuple[int, Json]]  # relative weights, each with the fields of a split


def destination(plan: Plan, splitter: str, targets: Weighted, origin: Field) -> Json:
    """Returns a route's destination: its only target, or else a new service-splitter named `splitter`. Routes
    cannot share a splitter, because each route has its own weights."""
    if len(targets) == 1:
        return dict(targets[0][1])
    if not any(weight for weight, _ in targets):
        origin.fail("needs a target with a weight above 0")
    port = max(targets, key=lambda target: target[0])[1].get("Port")
    if any(to.get("Port") != port for _, to in targets):
        text = "A split leads to one port of all its targets. Targets with another port get no calls."
        plan.note(Level.DROPPED, origin, text)
        targets = [target for target in targets if target[1].get("Port") == port]
    shares = to_percentages([weight for weight, _ in targets])
    splits = [{"Weight": share, **without_port(to)} for share, (_, to) in zip(shares, targets, strict=True)]
    plan.entry("service-splitter", splitter, origin)["Splits"] = splits
    return dict(compact({"Service": splitter, "Port": port}))


def without_port(target: Json) -> Json:
    return {key: value for key, value in target.items() if key != "Port"}


def port_defaults(plan: Plan, service: str, port: str, origin: Field) -> Json:
    """Returns the object that holds a port's Protocol and VirtualPort. "" is the default port."""
    entry = plan.entry("service-defaults", service, origin)
    if not port:
        return entry
    ports: list[Json] = entry.setdefault("Ports", [])
    plan.spend(len(ports), origin)
    if not any(settings["Name"] == port for settings in ports):
        ports.append({"Name": port})
    return next(settings for settings in ports if settings["Name"] == port)


def add_route(plan: Plan, service: str, port: str, route: Json, origin: Field) -> None:
    routes = plan.entry("service-router", service, origin).setdefault("Routes", [])
    routes.append({"Port": port, **route} if port else route)


def route_tcp(plan: Plan, name: str, targets: Weighted, origin: Field, port: str = "") -> Json:
    """Sends all TCP connections for a port of `name` to the heaviest target, and returns that target."""
    if not targets:
        origin.fail("needs a target")
    _, to = max(targets, key=lambda target: target[0])
    if sum(weight > 0 for weight, _ in targets) > 1:
        heaviest = "/".join(filter(None, (to["Service"], to.get("ServiceSubset"))))
        plan.note(Level.DROPPED, origin, f"Weft does not split TCP. All connections go to {heaviest}.")
    if port or "Port" in to:
        add_route(plan, name, port, {"Destination": to}, origin)
    elif to["Service"] != name:
        plan.entry("service-resolver", name, origin)["Redirect"] = to
    elif to.get("ServiceSubset"):
        plan.entry("service-resolver", name, origin)["DefaultSubset"] = to["ServiceSubset"]
    return to


def to_percentages(weights: Sequence[int]) -> list[float]:
    """Converts weights to multiples of 0.01 that sum to 100, by the largest remainder method."""
    total = sum(weights)
    steps = [weight * ALL // total for weight in weights]
    for at in sorted(range(len(weights)), key=lambda index: -(weights[index] * ALL % total))[
        : ALL - sum(steps)
    ]:
        steps[at] += 1
    return [step * 100 / ALL for step in steps]


def protocol_of(plan: Plan, service: str) -> str:
    """The protocol of the service's default port. Only that port has its VirtualPort outside `Ports`."""
    entry = plan.items.get(Key("service-defaults", service), {})
    default = next((port for port in entry.get("Ports", ()) if "VirtualPort" not in port), entry)
    return str(default.get("Protocol", ""))


def translate_limits(plan: Plan, protocol: str, connections: Field, pending: Field, requests: Field) -> Json:
    """Translates Envoy's circuit breakers into Weft's upstream Limits. For TCP, see `limit_tcp`.

    Weft's sidecars multiplex calls, so MaxConnections would limit nothing. For HTTP/1.1, Envoy's connection
    limit therefore becomes a request limit. For HTTP/2 it is dropped, since it limits no calls in Envoy
    either. A service without a declared protocol counts as HTTP/1.1.
    """
    cap = requests.integer()
    waiting = min(pending.integer(), PENDING_REQUESTS_MAX)
    if not connections.integer() or protocol in ("http2", "grpc"):
        if connections.integer():
            plan.note_harmless(connections, "It limits no HTTP/2 request, so the plan omits it.")
        if pending.integer() > waiting:
            plan.note_harmless(pending, f"Weft lets at most {PENDING_REQUESTS_MAX} requests wait.")
    elif protocol != "tcp" and connections.integer() <= REQUESTS_MAX and not 0 < cap <= connections.integer():
        plan.drop(connections, NO_QUEUE)
        cap = connections.integer()
        waiting = 0
    limits = {"MaxConcurrentRequests": cap if cap <= REQUESTS_MAX else 0, "MaxPendingRequests": waiting}
    return dict(compact(limits))


def limit_tcp(plan: Plan, service: str, connections: Field) -> None:
    """Translates a TCP connection limit to MaxInboundConnections: per instance, as in App Mesh and Istio."""
    if 0 < connections.integer() <= REQUESTS_MAX:
        plan.entry("service-defaults", service, connections)["MaxInboundConnections"] = connections.integer()
        text = (
            "The plan sets MaxInboundConnections. An instance refuses further connections at once, and takes "
            "no more callers' sidecars than that."
        )
        plan.drop(connections, text)


def add_upstream_overrides(
    plan: Plan, callers: Iterable[str], service: str, settings: Json, origin: Field
) -> None:
    """Copies ejection and connection limits to each caller, since Weft configures them per caller."""
    names = sorted(callers)
    settings = prune_block(plan, UpstreamConfig, settings, origin)
    if settings and not names:
        text = "The input names no caller. Set ejection and limits in the UpstreamConfig of each caller."
        plan.note(Level.DROPPED, origin, text)
    plan.spend(len(names), origin)
    if not settings:
        return
    for caller in names:
        config = plan.entry("service-defaults", caller, origin).setdefault("UpstreamConfig", {})
        if len(overrides := config.setdefault("Overrides", [])) < OVERRIDES_MAX:
            overrides.append({"Name": service, **settings})
        else:
            plan.note(Level.DROPPED, origin, f"A caller has settings for at most {OVERRIDES_MAX} upstreams.")


def meta_key(label: str) -> str:
    return re.sub(r"[^A-Za-z0-9_-]", "_", label)


def labels_to_meta(labels: Mapping[str, str]) -> dict[str, str]:
    return {meta_key(key): value for key, value in labels.items()}


def range_pattern(start: int, end: int) -> str:
    """A pattern for the decimal integers from `start` up to, but not including, `end`."""
    above = "|".join(_digit_patterns(max(start, 0), end))
    below = "|".join(_digit_patterns(max(1 - end, 1), 1 - start))
    return "|".join(f"{sign}0*({digits})" for sign, digits in ((r"\+?", above), ("-", below)) if digits)


def _digit_patterns(start: int, end: int) -> Iterator[str]:
    while start < end:
        free = 0  # trailing digits that may be anything
        while start and start % 10 ** (free + 1) == 0 and start + 10 ** (free + 1) <= end:
            free += 1
        head, first = divmod(start // 10**free, 10)
        count = min(10 - first, (end - start) // 10**free)
        yield f"{head or ''}[{first}-{first + count - 1}]" + (rf"\d{{{free}}}" if free else "")
        start += count * 10**free
