"""Sums up the explanation of a request: how such requests end, and how many end that way. Sans-IO."""

from collections import defaultdict
from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from weft.protocol.instance_states import State

from ..config.traffic import Protocol
from .document import Json

REFUSAL_STATUSES = {"denied": 403, "unproven": 401, "ambiguous": 400}


class Kind(StrEnum):
    """The worst comes first."""

    FAILED = "failed"
    REFUSED = "refused"
    STOPPED = "stopped"  # by a gateway, which may answer by itself on purpose
    UNKNOWN = "unknown"
    DELIVERED = "delivered"


class Outcome(NamedTuple):
    kind: Kind
    reason: str
    status: int = 0  # the HTTP status that the mesh answers with, if it is known


Shares = Iterator[tuple[Outcome, float]]
"""Outcomes, each with a fraction of the requests."""


def list_outcomes(document: Json, *, hides_instances: bool) -> list[Json]:
    """Returns the outcomes of one attempt, the worst first. Rate limits and retries do not count.

    `hides_instances` says that the document may lack instances, because the token may not read them.
    """
    totals = defaultdict[Outcome, float](float)
    for outcome, share in _of_request(document, hides_instances):
        totals[outcome] += share
    worst_first = sorted(totals, key=lambda outcome: list(Kind).index(outcome.kind))
    return [
        {
            "Kind": outcome.kind.value,
            "Reason": outcome.reason,
            "Status": outcome.status,
            "Percent": round(100 * totals[outcome], 4),
        }
        for outcome in worst_first
        if round(100 * totals[outcome], 4)
    ]


def live_instances(target: Json) -> list[Json]:
    return [instance for instance in target["Instances"] if instance["Takes"]]


def _of_request(document: Json, hides_instances: bool) -> Shares:
    gateways = (document.get(part) for part in ("Ingress", "Relay", "Export"))
    if trouble := next((part["Trouble"] for part in gateways if part and part["Trouble"]), ""):
        yield Outcome(Kind.STOPPED, trouble), 1.0
    elif "Relay" in document:
        yield Outcome(Kind.UNKNOWN, "the gateway relays it, and the called sidecar decides"), 1.0
    elif "Route" not in document:  # the caller is in a peer
        for arrival in document["Arrivals"].values():
            yield from _by_protocol(arrival, _of_arrival(arrival, _delivered(arrival, [])))
    elif document["Route"] is None:
        yield Outcome(Kind.FAILED, "no route matches", 404), 1.0
    else:
        for side in document["Sides"]:
            shares = _of_target(document, side["Target"], hides_instances)
            for outcome, share in _by_protocol(document["Arrivals"][side["Target"]], shares):
                yield outcome, share * side["Percent"] / 100


def _by_protocol(arrival: Json, shares: Shares) -> Shares:
    """TCP has no statuses. If the protocol is not declared, the client's first bytes decide."""
    for outcome, share in shares:
        if outcome.status and is_tcp(arrival):
            yield Outcome(outcome.kind, f"{outcome.reason}, so the connection is reset"), share
        elif outcome.status and arrival["Protocol"] == Protocol.UNKNOWN.value:
            yield outcome._replace(reason=f"{outcome.reason}; a client without HTTP gets a reset"), share
        else:
            yield outcome, share


def is_tcp(arrival: Json) -> bool:
    return arrival.get("Protocol") == Protocol.TCP.value


def _of_target(document: Json, name: str, hides_instances: bool) -> Shares:
    target = document["Targets"][document["Targets"][name]["Instead"] or name]
    arrival = document["Arrivals"][name]
    taking = live_instances(target)
    if not taking and hides_instances:
        reason = f"{arrival['Service']} has no available instance that your token may read"
        yield Outcome(Kind.UNKNOWN, reason), 1.0
    elif not taking:
        yield Outcome(Kind.FAILED, f"no instance of {arrival['Service']} is available", 503), 1.0
    elif all(instance.get("Status") == "critical" for instance in taking) and arrival.get("Allowed"):
        reason = f"it goes to an instance of {arrival['Service']} that fails its checks"
        yield Outcome(Kind.UNKNOWN, reason), 1.0
    else:
        spares = (document["Targets"][spare] for spare in document["Targets"][name].get("Failover", ()))
        candidates = [*taking, *(instance for spare in spares for instance in live_instances(spare))]
        yield from _of_arrival(arrival, _delivered(arrival, candidates))


def _delivered(arrival: Json, instances: list[Json]) -> Outcome:
    """How a request ends that no rule stops. If any of `instances` is well, callers turn to it."""
    service = arrival["Service"]
    if not instances or not all(
        "Undelivered" in instance or _is_troubled(instance) for instance in instances
    ):
        return Outcome(Kind.DELIVERED, f"{service} allows it")
    if all(map(_is_down, instances)):
        return Outcome(Kind.FAILED, f"no sidecar of {service} reaches its application", 503)
    return Outcome(
        Kind.UNKNOWN, f"{service} allows it, but calls have lately failed at each of its instances"
    )


def _is_troubled(instance: Json) -> bool:
    return instance.get("Rank") == "avoided" or State.FAILING in instance.get("CallerStates", ())


def _is_down(instance: Json) -> bool:
    """After answered calls, only the callers' view tells whether it has stopped or is back."""
    return "Undelivered" in instance and (not instance["Answered"] or _is_troubled(instance))


def _of_arrival(arrival: Json, otherwise: Outcome) -> Shares:
    service = arrival["Service"]
    if "Unknown" in arrival:
        yield Outcome(Kind.UNKNOWN, f"the decision of {service} is not known"), 1.0
        return
    if not arrival["Allowed"]:
        yield Outcome(Kind.REFUSED, arrival["Reason"], REFUSAL_STATUSES[arrival["Refused"]]), 1.0
        return
    left = 1.0
    for fault in arrival["Faults"]:  # each is drawn by itself, and the first abort or reset wins
        hit = left * fault["Percent"] / 100
        if late := hit * fault["TimedOutPercent"] / 100:
            reason = f"fault {fault['Name']} delays it beyond the timeout of {arrival['TimeoutS']:g} s"
            yield Outcome(Kind.FAILED, reason, 504), late
            left -= late
        if fault["Abort"] or fault["Reset"]:
            status = 0 if fault["Reset"] else fault["Abort"]["HTTPStatus"]
            yield Outcome(Kind.FAILED, f"fault {fault['Name']} hits it", status), hit - late
            left -= hit - late
    if trouble := arrival.get("Egress", {}).get("Trouble"):
        yield Outcome(Kind.STOPPED, trouble), left
    else:
        yield otherwise, left
