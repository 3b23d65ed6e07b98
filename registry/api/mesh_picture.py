"""`/v1/mesh/picture`: the service graph, folded and laid out, for the UI and `weft graph --format svg`."""

import zlib
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ..acl.access import Access
from ..measurements.flows import Figures, Flow, Pair, Steps
from ..measurements.verdict import Health
from ..ui.picture.fold import FOLDED, Box, fold
from ..ui.picture.layout import BOX_HEIGHT, BOX_WIDTH, Curve, Point, lay_out
from .handling import Call
from .respond import Reply
from .traffic_view import TrafficView, answer_once
from .views import Json

MEMBERS_MAX = 20  # names of a folded box


@dataclass(slots=True)
class _Service:
    instances: int
    passing: int
    health: Health = Health.IDLE
    requests: int = 0  # to it
    worst: Flow | None = None  # the calls to it that make it sick


async def picture(call: Call) -> Reply:
    """Returns the service graph as at most 80 placed boxes, sick and denied services first."""
    return await answer_once(call, _document)


def _document(view: TrafficView) -> Steps[Json]:
    flows = {(it.source, it.destination): it for it in view.flows()}
    busy = {name for pair in flows for name in pair}
    known = busy | set(view.readable(view.in_mesh()))
    wanted = _wanted(view, known)
    if wanted is None:
        names = known if view.call.query.flag("idle") else busy
    else:
        flows = {pair: it for pair, it in flows.items() if not wanted.isdisjoint(pair)}
        names = wanted.union(*flows)
    services, calls = yield from _judged(view, names if view.is_known else set(), flows)
    boxes, edges = fold({name: it.health for name, it in services.items()}, calls, wanted or ())
    yield
    layout = lay_out(frozenset((key, it.column) for key, it in boxes.items()), frozenset(edges))
    yield
    return {
        **view.coverage(),
        "Width": layout.width,
        "Height": layout.height,
        "Layout": f"{zlib.crc32(repr(layout.corners).encode()):08x}",
        "Totals": {
            "Services": len(services),
            "Edges": len(flows),
            "Folded": len(services.keys() - boxes.keys()),
            "Idle": len(known - busy),
            "EdgesNotDrawn": len(flows) - sum(map(len, edges.values())),
            "States": {it.word: count for it, count in sorted(Counter(calls.values()).items())},
        },
        "Empty": "" if boxes else _why_empty(view, known, wanted),
        "Boxes": [_box(view, key, boxes[key], at, services, wanted) for key, at in layout.corners.items()],
        "Edges": [
            _edge(view, ends, layout.curves[ends], [flows[it] for it in pairs], calls[pairs[0]])
            for ends, pairs in edges.items()
        ],
    }


def _wanted(view: TrafficView, known: set[str]) -> set[str] | None:
    """The services that the query asks for; None where it asks for all."""
    focus, search = view.call.query.text("focus"), view.call.query.text("search").strip().casefold()
    if not (focus or search):
        return None
    return {name for name in known if name == focus or (search and search in name.casefold())}


def _judged(
    view: TrafficView, names: set[str], flows: Mapping[Pair, Flow]
) -> Steps[tuple[dict[str, _Service], dict[Pair, Health]]]:
    services, calls = {}, {}
    is_live = not view.call.query.text("at")  # the history holds no checks
    for name in names:
        service = services[name] = _Service(*view.instances(name))
        if is_live and service.passing < service.instances:
            service.health = Health.DEGRADED if service.passing else Health.DOWN
        yield
    for pair, flow in flows.items():
        health = calls[pair] = view.judge.health(flow)
        caller, called = services[flow.source], services[flow.destination]
        caller.health = min(caller.health, Health.OK)
        called.requests += flow.figures.requests
        if health < called.health:
            called.health, called.worst = health, flow if health < Health.OK else None
        yield
    return services, calls


def _why_empty(view: TrafficView, known: set[str], wanted: set[str] | None) -> str:
    if not view.is_known:
        return "no-history"
    if wanted is not None:
        return "no-match"
    if known:
        return "no-calls"
    return "no-services" if view.call.caller.may.allows_all("service", Access.READ) else "no-rights"


def _box(
    view: TrafficView,
    key: str,
    box: Box,
    corner: Point,
    services: Mapping[str, _Service],
    wanted: set[str] | None,
) -> Json:
    members, is_folded = [services[name] for name in box.members], key.startswith(FOLDED)
    return {
        "ID": key,
        "Name": f"{len(members)} more" if is_folded else key,
        "Kind": "folded" if is_folded else "service",
        "X": corner[0],
        "Y": corner[1],
        "Width": BOX_WIDTH,
        "Height": BOX_HEIGHT,
        "Column": box.column,
        "State": members[0].health.word,
        "Why": _why(view, members),
        "Instances": sum(it.instances for it in members),
        "Passing": sum(it.passing for it in members),
        "RequestsPerSecond": round(sum(it.requests for it in members) / view.traffic.span_s, 3),
        "Match": wanted is not None and not wanted.isdisjoint(box.members),
        "Count": len(members),
        "Members": box.members[:MEMBERS_MAX] if is_folded else [],
    }


def _why(view: TrafficView, members: Sequence[_Service]) -> str:
    if len(members) > 1:
        return ", ".join(
            f"{count} {word}" for word, count in Counter(it.health.word for it in members).items()
        )
    (service,) = members
    if service.worst is not None:
        return f"from {service.worst.source}: {view.verdict(service.worst, service.health)['Why']}"
    if not service.instances:
        return "no instance is known"
    return f"{service.passing} of {service.instances} instances pass their checks"


def _edge(view: TrafficView, ends: Pair, curve: Curve, flows: Sequence[Flow], health: Health) -> Json:
    worst = flows[0]
    verdict = view.verdict(worst, health)
    if ends != (worst.source, worst.destination):
        verdict["Why"] = f"{worst.source} to {worst.destination}: {verdict['Why']}"
    return {
        "Source": ends[0],
        "Destination": ends[1],
        "Path": curve.path,
        "LabelX": curve.label[0],
        "LabelY": curve.label[1],
        "Count": len(flows),
        **view.rates(_together(flows)),
        **verdict,
    }


def _together(flows: Sequence[Flow]) -> Figures:
    """Quantiles do not add up, so the highest stands for all."""
    requests, errors, refused, p50s, p99s, reasons = zip(*(it.figures for it in flows), strict=True)
    all_reasons = sum(map(Counter, filter(None, reasons)), Counter[str]())
    return Figures(sum(requests), sum(errors), sum(refused), max(p50s), max(p99s), dict(all_reasons))
