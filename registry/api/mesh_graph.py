"""`/v1/mesh/graph`: who calls whom, how often, how well, as the sidecars have measured it lately."""

from weft.kernel.peers import split_qualified

from ..acl.authorizer import Authorizer
from ..measurements.flows import Flow, Steps, figures_of
from ..measurements.graph import service_and_subset
from . import read_rights
from .handling import Call
from .respond import Reply
from .traffic_view import TrafficView, answer_once
from .views import Json


async def graph(call: Call) -> Reply:
    """Returns the services that the token may read and the calls between them."""
    return await answer_once(call, _document)


def _document(view: TrafficView) -> Steps[Json]:
    only = view.call.query.text("service")
    flows = [it for it in view.flows() if only in ("", it.source, it.destination)]
    names = {name for it in flows for name in (it.source, it.destination)} | (
        {only} if only else view.in_mesh()
    )
    services, edges = [], []
    for name in view.readable(names):
        instances, passing = view.instances(name)
        services.append({"Name": name, "Instances": instances, "Passing": passing})
        yield
    for flow in flows:
        edges.append(_edge(view, flow))
        yield
    return {**view.coverage(), "Services": services, "Edges": edges}


def _leads_to_readable(may: Authorizer, target: str) -> bool:
    """Routes may lead to another service than the one that was called."""
    return read_rights.mesh_name(may, service_and_subset(target)[0])


def _edge(view: TrafficView, flow: Flow) -> Json:
    tallies, rates = view.traffic.targets.get((flow.source, flow.destination), {}), view.rates(flow.figures)
    targets = [
        _target(target) | (rates if len(tallies) == 1 else view.rates(figures_of(tallies[target])))
        for target in view.call.read_filter.keep(sorted(tallies), _leads_to_readable)
    ]
    verdict = view.verdict(flow, view.judge.health(flow))
    return {"Source": flow.source, "Destination": flow.destination, **rates, **verdict, "Targets": targets}


def _target(target: str) -> Json:
    service, subset = service_and_subset(target)
    name, peer = split_qualified(service)
    return {"Target": target, "Subset": subset} | ({"Service": name, "Peer": peer} if peer else {})
