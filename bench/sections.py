"""What the page and the README show of the parts: for each question, a picture and a short table."""

from collections.abc import Callable, Mapping
from statistics import median
from typing import NamedTuple

from . import agent, features, footprint, idle, registry
from .bars import Bar, Chart
from .fleet.run import HARMS
from .parts import FLEETS
from .report import SIDES, ratio, table
from .results import Json
from .uneven import report as uneven_report
from .uneven.scenes import LONG_REQUESTS, OVERLOAD, SLOW_INSTANCE, USUAL
from .workloads import HEADLINE, LATENCY, ON_PAGE, WORKLOADS

_PROXIES = ("weft", "envoy", "haproxy")
_LOWER = "Shorter is better."


class Shown(NamedTuple):
    text: str
    chart: Chart | None = None


class Section(NamedTuple):
    parts: tuple[str, ...]
    show: Callable[[Json], Shown]  # takes the figures of those parts, by name


def _bars(values: Mapping[str, float], label: str, names: Mapping[str, str] = SIDES) -> list[Bar]:
    return [Bar(names[side], value, label.format(value), side == "weft") for side, value in values.items()]


def _cpu(title: str, workloads: Mapping[str, Json], sides: tuple[str, ...]) -> Shown:
    cpu_us = {
        name: {side: by_side[side]["cpu_us_per_request"] for side in sides}
        for name, by_side in workloads.items()
    }
    columns = (
        "Traffic",
        *(f"{SIDES[side]}, µs" for side in sides),
        *(f"Weft to {SIDES[side]}" for side in sides[1:]),
    )
    rows = [
        (
            name,
            *(f"{us:,.0f}" for us in cpu_us[name].values()),
            *(ratio(by_side[side]["ratios"]) for side in sides[1:]),
            f"{by_side['weft']['rps']:,}",
        )
        for name, by_side in workloads.items()
    ]
    chart = Chart(title, _LOWER, {name: _bars(by_side, "{:,.0f} µs") for name, by_side in cpu_us.items()})
    return Shown(table((*columns, "Weft's requests/s"), rows), chart)


def _sidecar(found: Json) -> Shown:
    workloads = {WORKLOADS[name].shape: by_side for name, by_side in found.items()}
    text, chart = _cpu("CPU time of a request in a pair of proxies", workloads, _PROXIES)
    rest, grpc = (1 / median(found[name]["plain"]["ratios"]) for name in ("rest", "grpc"))
    plain = f"As plain Python, Weft needs {rest:.1f} times the CPU for REST, and {grpc:.1f} times for gRPC."
    return Shown(f"{text}\n\n{plain}", chart)


def _latency(found: Json) -> Shown:
    sides = ("direct", *_PROXIES)
    workloads = {WORKLOADS[name].shape: by_side for name, by_side in found.items()}
    rows = [
        (name, *(f"{by_side[side]['p50_ms']:.2f} / {by_side[side]['p99_ms']:.2f}" for side in sides))
        for name, by_side in workloads.items()
    ]
    bars = {
        name: _bars({side: by_side[side]["p50_ms"] for side in sides}, "{:.2f} ms")
        for name, by_side in workloads.items()
    }
    chart = Chart("Median time of a request through a pair of proxies", _LOWER, bars, has_one_scale=True)
    return Shown(table(("p50 / p99, ms", *(SIDES[side] for side in sides)), rows), chart)


def _features(found: Json) -> Shown:
    prices = found["features"]
    bars = {
        name: [
            Bar(
                title,
                prices[traffic][name]["share"],
                features.percent(prices[traffic][name]),
                traffic == "rest",
            )
            for traffic, title in features.TRAFFIC.items()
        ]
        for name in prices["rest"]
    }
    chart = Chart("CPU time that a feature adds in a pair of sidecars", _LOWER, bars, has_one_scale=True)
    return Shown(features.markdown(prices), chart)


def _ingress(found: Json) -> Shown:
    return _cpu("CPU time of a request in an ingress", found["ingress"], ("weft", "envoy", "nginx"))


def _footprint(found: Json) -> Shown:
    bars = {
        name.replace("`", ""): [Bar("", usage["mb"], f"{usage['mb']:.0f} MB")]
        for name, usage in found["footprint"].items()
    }
    chart = Chart("Memory of an idle machine", "Without the applications.", bars, has_one_scale=True)
    return Shown(footprint.markdown(found["footprint"]), chart)


def _connections(found: Json) -> Shown:
    columns = ("Called proxy", "RSS, MB", f"with {idle.CONNECTIONS:,} idle connections", "kB for each")
    rows = [
        (SIDES[side], *(f"{figures[key]:.0f}" for key in ("rss_mb", "holding_mb", "kb_each")))
        for side, figures in found["connections"].items()
    ]
    return Shown(table(columns, rows))


def _load(found: Json) -> Shown:
    scenes = found["load"][USUAL[0].name]

    def bars(scene: str, key: str, label: str) -> list[Bar]:
        sides = uneven_report.SIDES
        return _bars({side: scenes[scene]["sides"][side][key] for side in sides}, label, sides)

    groups = {
        "One instance is slow: mean": bars(SLOW_INSTANCE.name, "mean_ms", "{:,.0f} ms"),
        "Long calls: mean of the rest": bars(LONG_REQUESTS.name, "mean_ms", "{:,.0f} ms"),
        "Overload: capacity served": bars(OVERLOAD.name, "capacity_share", "{:.0%}"),
    }
    note = "Shorter is better for times, and longer for served calls."
    chart = Chart("What callers of uneven and overloaded instances see", note, groups)
    return Shown(uneven_report.of_variant(USUAL[0], scenes), chart)


class Figure(NamedTuple):
    event: str
    read: Callable[[Json], float]
    label: str

    def of(self, events: Json) -> str:
        return self.label.format(self.read(events[self.event])) if self.event in events else ""


def _until(event: str, moment: str) -> Figure:
    return Figure(event, lambda result: result["times"][moment], "{:.1f} s")


FLEET = {
    "Idle: CPU": Figure("idle", lambda result: 100 * result["cpu_s"] / result["s"], "{:.0f} % of a core"),
    "Idle: memory": Figure("idle", lambda result: result["rss_mb"], "{:,.0f} MB"),
    "A failed instance gets no calls after": _until("flap", "out"),
    "A dead agent is found after": _until("kill_agent", "found dead"),
    "Deploy: sent to the sidecars": Figure("deploy", lambda result: result["grpc_bytes"] / 1e6, "{:.1f} MB"),
    "Deploy: a deny is in force after": _until("deploy", "deny"),
    "Deploy: a revocation is in force after": _until("deploy", "revocation"),
    "Cold start: all are back after": _until("cold_start", "reconnected"),
    "Cold start: leases lost": Figure("cold_start", lambda result: result.get("leases_lost", 0), "{:,.0f}"),
}
_FLEET_DRAWN = (
    "Idle: CPU",
    "Idle: memory",
    "Deploy: a deny is in force after",
    "Cold start: all are back after",
)


def harm(events: Json) -> str:
    """All but the leases of the cold start, which have their own row."""
    events = events | {"cold_start": events.get("cold_start", {}) | {"leases_lost": 0}}
    counts = {key: sum(event.get(key, 0) for event in events.values()) for key in HARMS}
    return ", ".join(f"{count} {key.replace('_', ' ')}" for key, count in counts.items() if count) or "none"


def _fleet(found: Json) -> Shown:
    fleets = {f"{FLEETS[name]:,} sidecars": events for name, events in found.items()}
    rows = [(title, *map(figure.of, fleets.values())) for title, figure in FLEET.items()]
    bars = {
        title: [
            Bar(size, figure.read(events[figure.event]), figure.of(events))
            for size, events in fleets.items()
            if figure.event in events
        ]
        for title, figure in FLEET.items()
        if title in _FLEET_DRAWN
    }
    text = table(("One server", *fleets), [*rows, ("Other harm", *map(harm, fleets.values()))])
    return Shown(text, Chart("One server and its fleet", _LOWER, bars))


def _registry(found: Json) -> Shown:
    bars = {
        registry.CASES[name].title: _bars(
            {side: figures["per_s"] for side, figures in by_side.items()}, "{:,.0f}"
        )
        for name, by_side in found["registry"].items()
    }
    chart = Chart("Requests a second at three servers", "Longer is better.", bars, has_one_scale=True)
    return Shown(registry.markdown(found["registry"]), chart)


def _catalog(found: Json) -> Shown:
    figures = found["catalog"]
    rows = (
        ("Memory for each instance", f"{figures['memory_bytes_per_instance'] / 1e3:.1f} kB"),
        ("Memory for each blocking query over HTTP", f"{figures['kb_per_query']:.0f} kB"),
        ("From a registration to its query's answer, p99", f"{figures['wake_up_p99_ms']:.1f} ms"),
        ("The same while snapshots are written", f"{figures['busy_wake_up_p99_ms']:.0f} ms"),
        ("A snapshot", f"{figures['snapshot_mb']:.0f} MB in {figures['snapshot_s']:.1f} s"),
        ("A restore, until each query has its answer", f"{figures['all_readers_answered_s']:.1f} s"),
        ("Longest stall of the event loop", f"{max(figures['longest_stall_ms'].values()):.0f} ms"),
    )
    return Shown(
        table((f"{figures['instances']:,} instances, {figures['readers']:,} blocking queries", ""), rows)
    )


def _headline(found: Json) -> Shown:
    rows = [
        (WORKLOADS[name].shape, *(f"{median(by_side[side]['ratios']):.2f}×" for side in _PROXIES[1:]))
        for name, by_side in found.items()
    ]
    return Shown(table(("Traffic", *(f"to {SIDES[proxy]}" for proxy in _PROXIES[1:])), rows))


# By the name in their marks.
PAGE = {
    "sidecar": Section(tuple(name for name in ON_PAGE if not WORKLOADS[name].rate), _sidecar),
    "latency": Section(LATENCY, _latency),
    "features": Section(("features",), _features),
    "ingress": Section(("ingress",), _ingress),
    "footprint": Section(("footprint",), _footprint),
    "connections": Section(("connections",), _connections),
    "load": Section(("load",), _load),
    "fleet": Section(tuple(FLEETS), _fleet),
    "registry": Section(("registry",), _registry),
    "agent": Section(("agent",), lambda found: Shown(agent.markdown(found["agent"]))),
    "catalog": Section(("catalog",), _catalog),
}
README = {"headline": Section(HEADLINE, _headline)}
