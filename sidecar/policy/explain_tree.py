"""Sans-IO. Puts the explanation of a request into words, as a tree."""

from collections.abc import Iterator, Sequence
from typing import Any

Json = dict[str, Any]
Node = tuple[str, list[Any]]  # a line, and the nodes under it
_WAYS = {
    "local": "through this cluster's mesh gateways",
    "remote": "through the peer's mesh gateways",
    "none": "directly to the instances",
}
_ANSWERS = {"denied": "403", "unproven": "401", "ambiguous": "400"}


def tree(document: Json) -> Iterator[str]:
    """Lines for people."""
    asked = document["Request"]
    yield f"{document['Source']} -> {document['Destination']}: {asked['Method']} {asked['Path']}"
    yield from _drawn(steps(document))
    if gaps := document.get("Gaps"):
        yield "That holds for Weft's sidecar. Instances on other data planes differ:"
        yield from _drawn([(f"{gap}{_from(instances)}", []) for gap, instances in gaps.items()])


def steps(document: Json) -> list[Node]:
    """What happens to the request, in order."""
    gateways = [draw(document[part]) for part, draw in _GATEWAYS.items() if document.get(part)]
    if "Route" not in document:  # the caller is in a peer, or a gateway does not route the request
        return [*gateways, *(step for it in document["Arrivals"].values() for step in _arrival(it))]
    return [*gateways, *map(_crossing, document["Crossings"]), *_routing(document), *_sides(document)]


def _drawn(nodes: Sequence[Node], lead: str = "") -> Iterator[str]:
    for at, (line, under) in enumerate(nodes):
        is_last = at == len(nodes) - 1
        yield f"{lead}{'`- ' if is_last else '|- '}{line}"
        yield from _drawn(under, lead + ("   " if is_last else "|  "))


def _from(places: Sequence[str]) -> str:
    return f"  [{'; '.join(places)}]" if places else ""


def _crossing(it: Json) -> Node:
    name = f"{it['Service']}@{it['Peer']}"
    if it["Trouble"]:
        return f"{name} cannot be called: {it['Trouble']}", []
    age = f"{it['AgeSeconds']:.0f} s old, because the stream is down" if it["AgeSeconds"] else "current"
    gateways = _gateways(it["Gateways"])
    if it["Mode"] == "local" and (onward := it.get("OnwardGateways")) is not None:  # old servers omit it
        down = f"{it['Peer']} has no healthy mesh gateway; run `weft gateway mesh` there"
        gateways.append((f"then through those of {it['Peer']}" if onward else down, _gateways(onward)))
    way = _WAYS[it["Mode"]] + (", or directly once a handshake proves the peer" if it["TryDirect"] else "")
    return f"{name} is imported, and the data is {age}", [(f"calls go {way}", gateways)]


def _gateways(rows: Sequence[Json]) -> list[Node]:
    return [
        (f"{it['Address']} port {it['Port']}: {'healthy' if it['Healthy'] else 'critical'}", [])
        for it in rows
    ]


def _trouble(part: Json) -> list[Node]:
    return [(f"stops here: {part['Trouble']}", [])] if part["Trouble"] else []


def _ingress(it: Json) -> Node:
    under: list[Node] = []
    if it["Listener"] and it["Protocol"] != "tcp":
        under.append((f"host {it['Host']} goes to listener {it['Listener']}, host {it['VirtualHost']}", []))
    if rule := it["Rule"]:
        name = f"rule {rule['Name']}" if rule["Name"] else "its rule"
        why = f", because {' and '.join(rule['Asks'])}" if rule["Asks"] else ""
        under.append(
            (f"{name} takes it{why}", [(f"{to['Percent']:g} % to {to['Name']}", []) for to in it["Services"]])
        )
    under += [(_limit(limit), []) for limit in it["RateLimits"]]
    return (
        f"enters at port {it['Port']}: {it['Protocol']}{' over TLS' if it['TLS'] else ''}",
        under + _trouble(it),
    )


def _relay(it: Json) -> Node:
    hops = _gateways(it["Hops"])
    if it["Listener"] == "outside":  # the caller judges an instance's health
        hops = [(f"{at['Address']} port {at['Port']}", []) for at in it["Hops"]]
    return f"the {it['Listener']} listener relays the connection, and never decrypts it", hops + _trouble(it)


def _export(it: Json) -> Node:
    way = "calls come through this cluster's mesh gateways"
    if not it["Gateways"]:
        way = "no mesh gateway has an outside listener, so calls come directly; see `weft gateway mesh`"
    under: list[Node] = [(way, _gateways(it["Gateways"]))]
    return f"{'exported' if it['Exported'] else 'not exported'} to {it['Peer']}", under + _trouble(it)


def _egress(it: Json) -> Node:
    rows: list[Node] = [
        (f"{at['Address']}: {'left out, ' + at['Out'] if at['Out'] else 'takes requests'}", [])
        for at in it["Instances"]
    ]
    return (
        f"leaves through egress gateway {it['Gateway']}{' over TLS' if it['TLS'] else ''}",
        rows + _trouble(it),
    )


_GATEWAYS = {"Ingress": _ingress, "Relay": _relay, "Export": _export}


def _routing(document: Json) -> Iterator[Node]:
    for it in document["Tried"]:
        if not it["Matches"]:
            yield f"route {it['Route']}: no, it asks that {it['Lacks']}{_from(it['From'])}", []
    route = document["Route"]
    if route is None:
        yield "no route takes it: 404, or UNIMPLEMENTED", []
        return
    asks: list[str] = next((it["Asks"] for it in document["Tried"] if it["Matches"]), [])
    why = f"because {' and '.join(asks)}" if asks else "it takes every request"
    name = f"route {route['Name']}: yes, {why}" if route["Name"] else "a stream of bytes: no routes"
    yield f"{name}{_from(route['From'])}", [*_of_route(document, route)]


def _of_route(document: Json, route: Json) -> Iterator[Node]:
    if route["TimeoutS"]:
        yield f"time-out {route['TimeoutS']:g} s for all attempts", []
    if route["IdleTimeoutS"]:
        yield f"ends after {route['IdleTimeoutS']:g} s without a byte", []
    if retry := route["Retry"]:
        per_try = f", {retry['PerTryTimeoutS']:g} s each" if retry["PerTryTimeoutS"] else ""
        budget = f"{retry['BudgetPercent']} % of active requests or {retry['BudgetMin']}"
        yield f"{retry['Attempts']} attempts{per_try}, on {', '.join(retry['On'])}; budget {budget}", []
    if route["PrefixRewrite"]:
        yield f"prefix rewritten to {route['PrefixRewrite']}", []
    for mirror in route["Mirrors"]:
        yield (
            f"mirrored to {mirror['Target']}: {mirror['Percent']:g} %",
            _of_other(document, mirror["Target"]),
        )


def _sides(document: Json) -> Iterator[Node]:
    for side in document["Sides"]:
        target = document["Targets"][side["Target"]]
        share = "by its hash" if side["ByHash"] else f"{side['Percent']:g} % of requests"
        origin = [*document["SplitFrom"], *target["From"]]
        under = [*_target(document, target, _arrival(document["Arrivals"][side["Target"]]))]
        yield f"{share} to {side['Target']}{_from(origin)}", under


def _target(document: Json, target: Json, arrival: list[Node]) -> Iterator[Node]:
    """`arrival` is at the target itself, or at the one that takes its requests instead."""
    policy = target["Policy"]
    limits = [f"{word} {policy[key]}" for key, word in _LIMITS.items() if policy[key]]
    told = f"{target['Balance']}, connect within {policy['ConnectTimeoutS']:g} s, out for "
    told += f"{policy['EjectedForS']:g} s after {policy['EjectedAfterFailures']} failures in a row"
    yield f"balance {told}{_from(target['PolicyFrom'])}", [(it, []) for it in limits]
    yield _instances(target)
    instead = target["Instead"]
    if not instead and _taking(target):
        yield from arrival
    elif not instead:
        yield "no instance is available: 503, or UNAVAILABLE", [("with an instance:", arrival)]

    def steps_of(name: str) -> list[Node]:
        if name == instead:
            return [_instances(document["Targets"][name]), *arrival]
        return _of_other(document, name, target)

    if target["Shares"]:
        shares = [(f"{percent:g} % to {name}", steps_of(name)) for name, percent in target["Shares"].items()]
        yield "fails over in proportion to health", shares
    for name in target["Failover"]:
        other = document["Targets"][name]
        if name in target["Shares"]:
            continue
        if name == instead:
            yield f"fails over to {name}{_from(target['From'])}", steps_of(name)
        else:
            yield f"{'would' if _taking(other) else 'cannot'} fail over to {name}", steps_of(name)


def _of_other(document: Json, name: str, shown: Json | None = None) -> list[Node]:
    """The steps of a fail-over's or a mirror's target, unless that is the one `shown` above."""
    target = document["Targets"][name]
    if target is shown:
        return []
    return [_instances(target), *(_arrival(target["Arrival"]) if "Arrival" in target else [])]


def _instances(target: Json) -> Node:
    rows: list[Node] = [(_instance(it, target["ChosenByHash"]), []) for it in target["Instances"]]
    return f"instances: {_taking(target)} of {len(rows)} take requests", rows


def _taking(target: Json) -> int:
    return sum(it["Takes"] for it in target["Instances"])


_LIMITS = {"MaxConnections": "connections:", "MaxPendingRequests": "waiting:", "MaxRequests": "under way:"}


def _instance(it: Json, chosen: str) -> str:
    told = f"{it['ServiceID']} at {it['Address']}"
    if not it["Takes"]:
        return f"{told}: left out, {it['Out']}"
    return f"{told}: chosen by hash" if chosen == it["Instance"] else f"{told}: takes requests"


def _arrival(found: Json) -> list[Node]:
    return [_decision(found), *([_egress(found["Egress"])] if "Egress" in found else [])]


def _decision(found: Json) -> Node:
    if "Unknown" in found:
        return f"the decision of {found['Service']} is not known: {found['Unknown']}", []
    if not found["Allowed"]:
        status = _ANSWERS[found["Refused"]]
        return f"refused by {found['Service']} ({status}): {found['Reason']}{_from(found['From'])}", []
    under: list[Node] = [(_limit(it), []) for it in found["RateLimits"]]
    under += [(_fault(it), []) for it in found["Faults"]]
    said = f"let in by {found['Service']} as {found['Path']}: {found['Reason']}"
    return f"{said}{_from(found['From'])}", under


def _limit(it: Json) -> str:
    each = " for each caller" if it["PerCaller"] else ""
    rate = f"{it['RequestsPerSecond']:g} requests/s, {it['Burst']:g} at once{each}"
    return f"rate limit {it['Name']}: {rate}{_from(it['From'])}"


def _fault(it: Json) -> str:
    does = [
        f"delay {it['Delay']}" if it["Delay"] else "",
        f"abort {it['Abort']['HTTPStatus']} / gRPC {it['Abort']['GRPCStatus']}" if it["Abort"] else "",
        "reset" if it["Reset"] else "",
        f"{it['BytesPerSecond']} bytes/s" if it["BytesPerSecond"] else "",
    ]
    return f"fault {it['Name']} on {it['Percent']:g} %: {', '.join(filter(None, does))}{_from(it['From'])}"
