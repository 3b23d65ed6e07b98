"""Puts the explanation of a request into words, as a tree. Sans-IO."""

from collections.abc import Iterator, Sequence
from typing import Any

from weft.protocol.instance_states import Rank, State

from .outcomes import REFUSAL_STATUSES, is_tcp, live_instances

Json = dict[str, Any]
Node = tuple[str, list[Any]]  # a line, and the nodes under it
_MODES = {
    "local": "through this cluster's mesh gateways",
    "remote": "through the peer's mesh gateways",
    "none": "directly to the instances",
}


def render_tree(document: Json) -> Iterator[str]:
    request = document["Request"]
    yield f"{document['Source']} -> {document['Destination']}: {request['Method']} {request['Path']}"
    yield from _render_nodes(build_nodes(document))
    if gaps := document.get("Gaps"):
        yield "That holds for Weft's sidecar. Instances on other data planes differ:"
        yield from _render_nodes([(f"{gap}{_cite(instances)}", []) for gap, instances in gaps.items()])


def build_nodes(document: Json) -> list[Node]:
    gateways = [draw(document[part]) for part, draw in _GATEWAYS.items() if document.get(part)]
    if "Route" not in document:  # the caller is in a peer, or a gateway does not route the request
        return [
            *gateways,
            *(step for arrival in document["Arrivals"].values() for step in _inbound_nodes(arrival)),
        ]
    peers = map(_peer_node, document["Crossings"])
    return [*gateways, *peers, *_routing_nodes(document), *_split_nodes(document)]


def _render_nodes(nodes: Sequence[Node], lead: str = "") -> Iterator[str]:
    for at, (line, under) in enumerate(nodes):
        is_last = at == len(nodes) - 1
        yield f"{lead}{'`- ' if is_last else '|- '}{line}"
        yield from _render_nodes(under, lead + ("   " if is_last else "|  "))


def _cite(places: Sequence[str]) -> str:
    return f"  [{'; '.join(places)}]" if places else ""


def _peer_node(crossing: Json) -> Node:
    name = f"{crossing['Service']}@{crossing['Peer']}"
    if crossing["Trouble"]:
        return f"{name} cannot be called: {crossing['Trouble']}", []
    age = (
        f"{crossing['AgeSeconds']:.0f} s old, because the stream is down"
        if crossing["AgeSeconds"]
        else "current"
    )
    gateways = _gateway_nodes(crossing["Gateways"])
    if crossing["Mode"] == "local":
        onward = crossing["OnwardGateways"]
        down = f"{crossing['Peer']} has no healthy mesh gateway; run `weft gateway mesh` there"
        gateways.append(
            (f"then through those of {crossing['Peer']}" if onward else down, _gateway_nodes(onward))
        )
    how = _MODES[crossing["Mode"]] + (
        ", or directly once a handshake proves the peer" if crossing["TryDirect"] else ""
    )
    return f"{name} is imported, and the data is {age}", [(f"calls go {how}", gateways)]


def _gateway_nodes(rows: Sequence[Json]) -> list[Node]:
    return [
        (f"{row['Address']} port {row['Port']} is {'healthy' if row['Healthy'] else 'critical'}", [])
        for row in rows
    ]


def _error_nodes(part: Json) -> list[Node]:
    return [(f"the request stops here: {part['Trouble']}", [])] if part["Trouble"] else []


def _ingress_node(ingress: Json) -> Node:
    under: list[Node] = []
    if ingress["Listener"] and ingress["Protocol"] != "tcp":
        under.append(
            (
                f"host {ingress['Host']} goes to listener {ingress['Listener']}, "
                f"host {ingress['VirtualHost']}",
                [],
            )
        )
    if rule := ingress["Rule"]:
        name = f"rule {rule['Name']}" if rule["Name"] else "its rule"
        why = f", because {' and '.join(rule['Asks'])}" if rule["Asks"] else ""
        under.append(
            (
                f"{name} takes it{why}",
                [(f"{to['Percent']:g} % go to {to['Name']}", []) for to in ingress["Services"]],
            )
        )
    under += [(_format_limit(limit), []) for limit in ingress["RateLimits"]]
    under += [(line, []) for line in ingress["Filters"]]
    return (
        f"the request enters at port {ingress['Port']} as {ingress['Protocol']}"
        f"{' over TLS' if ingress['TLS'] else ''}",
        under + _error_nodes(ingress),
    )


def _relay_node(relay: Json) -> Node:
    hops = _gateway_nodes(relay["Hops"])
    if relay["Listener"] == "outside":  # omit health, which the calling sidecar judges
        hops = [(f"{at['Address']} port {at['Port']}", []) for at in relay["Hops"]]
    label = f"the {relay['Listener']} listener relays the connection, and never decrypts it"
    return label, hops + _error_nodes(relay)


def _export_node(export: Json) -> Node:
    how = "calls come through this cluster's mesh gateways"
    if not export["Gateways"]:
        how = "no mesh gateway has an outside listener, so calls come directly; see `weft gateway mesh`"
    under: list[Node] = [(how, _gateway_nodes(export["Gateways"]))]
    return (
        f"the service is {'exported' if export['Exported'] else 'not exported'} to {export['Peer']}",
        under + _error_nodes(export),
    )


def _egress_node(egress: Json) -> Node:
    rows: list[Node] = [
        (f"{at['Address']} {'is left out: ' + at['Out'] if at['Out'] else 'takes requests'}", [])
        for at in egress["Instances"]
    ]
    return (
        f"the request leaves through egress gateway {egress['Gateway']}"
        f"{' over TLS' if egress['TLS'] else ''}",
        rows + _error_nodes(egress),
    )


_GATEWAYS = {"Ingress": _ingress_node, "Relay": _relay_node, "Export": _export_node}


def _routing_nodes(document: Json) -> Iterator[Node]:
    for tried in document["Tried"]:
        if not tried["Matches"]:
            yield (
                f"route {tried['Route']} does not match: "
                f"it requires that {tried['Lacks']}{_cite(tried['From'])}",
                [],
            )
    route = document["Route"]
    if route is None:
        yield "no route matches, so the caller gets 404 or UNIMPLEMENTED", []
        return
    asks: list[str] = next((tried["Asks"] for tried in document["Tried"] if tried["Matches"]), [])
    why = f", because {' and '.join(asks)}" if asks else " every request"
    name = f"route {route['Name']} matches{why}" if route["Name"] else "no route applies to a stream of bytes"
    yield f"{name}{_cite(route['From'])}", [*_route_nodes(document, route)]


def _route_nodes(document: Json, route: Json) -> Iterator[Node]:
    if route["TimeoutS"]:
        yield f"the request times out after {route['TimeoutS']:g} s, counting all attempts", []
    if route["IdleTimeoutS"]:
        yield f"the request ends after {route['IdleTimeoutS']:g} s without a byte", []
    if retry := route["Retry"]:
        per_try = f" of {retry['PerTryTimeoutS']:g} s each" if retry["PerTryTimeoutS"] else ""
        budget = f"{retry['BudgetPercent']} % of the active requests, or {retry['BudgetMin']} if that is more"
        rules: list[Node] = [
            (f"it retries on {', '.join(retry['On'])}", []),
            (f"it limits retries to {budget}", []),
        ]
        yield f"the sidecar makes up to {_plural(retry['Attempts'], 'attempt')}{per_try}", rules
    if route["PrefixRewrite"]:
        yield f"the prefix is rewritten to {route['PrefixRewrite']}", []
    for mirror in route["Mirrors"]:
        yield (
            f"{mirror['Percent']:g} % of requests are mirrored to {mirror['Target']}",
            _other_target_nodes(document, mirror["Target"]),
        )


def _split_nodes(document: Json) -> Iterator[Node]:
    for side in document["Sides"]:
        target = document["Targets"][side["Target"]]
        share = "its hash sends the request" if side["ByHash"] else f"{side['Percent']:g} % of requests go"
        origin = [*document["SplitFrom"], *target["From"]]
        under = [*_target_nodes(document, target, document["Arrivals"][side["Target"]])]
        yield f"{share} to {side['Target']}{_cite(origin)}", under


def _target_nodes(document: Json, target: Json, arrival: Json) -> Iterator[Node]:
    """Yields the tree nodes that describe a target's balancing, instances and fail-over.
    `arrival` is the called sidecar's decision."""
    rules: list[Node] = [(line, []) for line in _format_policy(target["Policy"])]
    weighed = ", weighted by latency" if target.get("WeighsLatency") else ""
    yield f"the sidecar balances by {target['Balance']}{weighed}{_cite(target['PolicyFrom'])}", rules
    yield _instances_node(target)
    instead = target["Instead"]
    if not instead:
        yield from _inbound_nodes(arrival) if live_instances(target) else [_no_instance_node(arrival)]

    def steps_of(name: str) -> list[Node]:
        if name == instead:
            return [_instances_node(document["Targets"][name]), *_inbound_nodes(arrival)]
        return _other_target_nodes(document, name, target)

    if target["Shares"]:
        shares = [
            (f"{percent:g} % go to {name}", steps_of(name)) for name, percent in target["Shares"].items()
        ]
        yield "the sidecar fails over in proportion to health", shares
    for name in target["Failover"]:
        other = document["Targets"][name]
        if name in target["Shares"]:
            continue
        if name == instead:
            yield f"the sidecar fails over to {name}{_cite(target['From'])}", steps_of(name)
        else:
            verb = "would" if live_instances(other) else "cannot"
            yield f"the sidecar {verb} fail over to {name}", steps_of(name)


def _no_instance_node(arrival: Json) -> Node:
    line = f"no instance is available, so the caller gets {_status(arrival, '503 or UNAVAILABLE')}"
    return line, [("if there were one:", _inbound_nodes(arrival))]


def _status(arrival: Json, of_http: str) -> str:
    return "a reset" if is_tcp(arrival) else of_http


def _other_target_nodes(document: Json, name: str, shown: Json | None = None) -> list[Node]:
    """Returns the tree nodes for a fail-over or mirror target, or [] if that target is already `shown`."""
    target = document["Targets"][name]
    if target is shown:
        return []
    return [_instances_node(target), *(_inbound_nodes(target["Arrival"]) if "Arrival" in target else [])]


def _instances_node(target: Json) -> Node:
    rows: list[Node] = [
        (_format_instance(instance, target["ChosenByHash"]), []) for instance in target["Instances"]
    ]
    live = live_instances(target)
    avoided = sum(instance["Rank"] == "avoided" for instance in live)
    text = f"requests go to {len(live)} of {_plural(len(rows), 'instance')}"
    if unknown := sum(not instance["Rank"] and instance.get("Unknown", False) for instance in live):
        text += f" ({unknown} of them may be dead)"
    return f"{text}, but avoid {avoided} of those" if avoided else text, rows


_LIMITS = {
    "MaxConnections": ("connection", "be open"),
    "MaxPendingRequests": ("request", "wait"),
    "MaxRequests": ("request", "be active"),
}


def _format_policy(policy: Json) -> Iterator[str]:
    yield f"a connection must open within {policy['ConnectTimeoutS']:g} s"
    failures = _plural(policy["EjectedAfterFailures"], "failure")
    yield f"an instance is ejected after {failures} in a row that other instances do not share"
    yield f"after {policy['EjectedForS']:g} s or more, it gets calls again, and stays if they work"
    for key, (noun, verb) in _LIMITS.items():
        if policy[key]:
            yield f"at most {_plural(policy[key], noun)} may {verb}"


def _plural(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def _format_instance(instance: Json, chosen: str) -> str:
    name = f"{instance['ServiceID']} at {instance['Address']}"
    if not instance["Takes"]:
        return f"{name} is {instance['Rank'] or 'left out'}: {instance['Out']}"
    if undelivered := instance.get("Undelivered"):
        return (
            f"{name} takes requests, but {_plural(undelivered, 'recent call')} did not reach its application"
        )
    is_chosen = chosen == instance["Instance"]
    if instance["Rank"]:
        return f"{name} is {'chosen by hash, and ' * is_chosen}{_format_rank(instance['CallerStates'])}"
    text = f"{name} is chosen by hash" if is_chosen else f"{name} takes requests"
    return f"{text} only while it answers: its agent is lost" if instance.get("Unknown") else text


def _format_rank(counts: dict[str, int]) -> str:
    states = [*map(State, counts)]
    if avoided := [state for state in states if state.rank is Rank.AVOIDED]:
        return "avoided " + "; ".join(
            f"by {_plural(counts[state], 'sidecar')}: {state.reason}" for state in avoided
        )
    return f"preferred: {states[0].reason if states else 'no sidecar of the caller reports trouble'}"


def _inbound_nodes(arrival: Json) -> list[Node]:
    nodes = [_decision_node(arrival)]
    if address := arrival.get("Plaintext"):
        nodes.append((f"{arrival['Service']} is open: plaintext calls to {address} bypass intentions", []))
    if "Egress" in arrival:
        nodes.append(_egress_node(arrival["Egress"]))
    return nodes


def _decision_node(arrival: Json) -> Node:
    if "Unknown" in arrival:
        return f"the decision of {arrival['Service']} is not known: {arrival['Unknown']}", []
    if not arrival["Allowed"]:
        status = _status(arrival, str(REFUSAL_STATUSES[arrival["Refused"]]))
        return (
            f"{arrival['Service']} refuses it with {status}: {arrival['Reason']}{_cite(arrival['From'])}",
            [],
        )
    under: list[Node] = [(_format_limit(rate_limit), []) for rate_limit in arrival["RateLimits"]]
    under += [(_format_fault(fault, arrival), []) for fault in arrival["Faults"]]
    if slots := arrival.get("MaxInboundRequests"):
        under.append((f"MaxInboundRequests limits each instance to {slots} at once", []))
    under += [(description, []) for description in arrival.get("Filters", ())]
    what = "connection" if is_tcp(arrival) else f"request for {arrival['Path']}"
    line = f"{arrival['Service']} allows the {what}: {arrival['Reason']}"
    return f"{line}{_cite(arrival['From'])}", under


def _format_limit(limit: Json) -> str:
    each = " for each caller" if limit["PerCaller"] else ""
    rate = f"{limit['RequestsPerSecond']:g} requests/s and bursts of {limit['Burst']:g}{each}"
    return f"rate limit {limit['Name']} allows {rate}{_cite(limit['From'])}"


def _format_fault(fault: Json, arrival: Json) -> str:
    abort = fault["Abort"]
    does = [
        f"a delay ({fault['Delay']})" if fault["Delay"] else "",
        _status(arrival, f"status {abort['HTTPStatus']} (gRPC {abort['GRPCStatus']})") if abort else "",
        "a reset" if fault["Reset"] else "",
        f"a limit of {fault['BytesPerSecond']} bytes/s" if fault["BytesPerSecond"] else "",
    ]
    effects = " and ".join(filter(None, does))
    if late := fault["TimedOutPercent"]:
        effects += f", and {late:g} % of those time out after {arrival['TimeoutS']:g} s"
    return (
        f"fault {fault['Name']} hits {fault['Percent']:g} % of requests with {effects}{_cite(fault['From'])}"
    )
