"""Converts an explanation to JSON, which `tree.py` can draw. Sans-IO."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from weft.protocol.instance_states import REPORTED, Rank
from weft.protocol.peers import qualified
from weft.protocol.ports import without_port

from ..config.admission import Delay, Distribution, Fault, RateLimit
from ..config.traffic import RetryPolicy, Route, Target
from ..policy.faults import late_shares
from ..policy.score import HALF_LIFE_MIN_S
from .decisions import (
    ExplainedSplit,
    InboundExplanation,
    OutboundExplanation,
    TargetStatus,
    list_conditions,
    may_serve,
)

Json = dict[str, Any]
Origins = Mapping[str, Sequence[str]]
"""Maps a setting, such as "route/web/canary", to the config entries that define it."""


class Observed(NamedTuple):
    """What sidecars have lately reported of one instance."""

    states: Mapping[str, int] | None  # the number of the source's sidecars by state, or None if not known
    answered: int  # calls that have not failed
    undelivered: int  # calls for which its sidecar could not reach the application


Observations = Mapping[tuple[str, str], Observed]
"""By an instance's node and id."""


def outbound_json(upstream: str, result: OutboundExplanation, origins: Origins) -> Json:
    """Returns the JSON for the routing in the caller's sidecar. Shares are percentages, times are seconds."""
    return {
        "Tried": [
            {
                "Route": tried.name,
                "Asks": list(tried.conditions),
                "Matches": not tried.unmet,
                "Lacks": tried.unmet,
                "From": _origins_of(origins, f"route/{upstream}/{tried.name}"),
            }
            for tried in result.tried
        ],
        "Route": _route_json(upstream, result.route, origins) if result.route else None,
        "Sides": [_split_json(split) for split in result.splits],
        "SplitFrom": _origins_of(origins, f"split/{upstream}/{result.route.name}") if result.route else [],
        "Targets": {name: _target_json(status, origins) for name, status in result.statuses.items()},
    }


def _origins_of(origins: Origins, name: str) -> list[str]:
    return list(origins.get(name, ()))


def _route_json(upstream: str, route: Route, origins: Origins) -> Json:
    return {
        "Name": route.name,
        "From": _origins_of(origins, f"route/{upstream}/{route.name}"),
        "TimeoutS": route.timeout_s,
        "IdleTimeoutS": route.idle_s,
        "Retry": _retry_json(route.retry),
        "PrefixRewrite": route.prefix_rewrite,
        "Mirrors": [{"Target": mirror.target, "Percent": mirror.ppm / 10_000} for mirror in route.mirrors],
    }


def _retry_json(policy: RetryPolicy | None) -> Json | None:
    if policy is None:
        return None
    return {
        "Attempts": policy.attempts_max,
        "On": sorted([*(condition.value for condition in policy.on), *map(str, policy.status_codes)]),
        "PerTryTimeoutS": policy.per_try_s,
        "BackoffS": [policy.backoff_base_s, policy.backoff_max_s],
        "BudgetPercent": policy.budget_percent,
        "BudgetMin": policy.budget_min,
    }


def _split_json(split: ExplainedSplit) -> Json:
    return {
        "Target": split.target,
        "Percent": round(split.share * 100, 2),
        "ByHash": split.by_hash,
        "Sent": [[name.decode("latin-1"), value.decode("latin-1")] for name, value in split.sent],
    }


def _target_json(status: TargetStatus, origins: Origins) -> Json:
    target = status.target
    return {
        "Service": target.service,
        "Peer": target.peer,
        "Subset": target.subset,
        "From": _origins_of(origins, f"target/{without_port(target.id)}"),
        "Balance": target.balance,
        "WeighsLatency": target.weighs_latency,
        "Policy": _policy_json(target),
        "PolicyFrom": _origins_of(origins, f"use/{without_port(target.id)}"),
        "Instances": [
            {
                "Instance": row.instance.key,
                "ServiceID": row.instance.service_id,
                "Address": str(row.instance.address),
                "Weight": row.instance.weight,
                "Takes": not row.out,
                "Out": row.out,
                "Rank": "excluded" if row.out and not may_serve(row.instance) else "",
                "Unknown": row.instance.is_unknown,
            }
            for row in status.instances
        ],
        "ChosenByHash": status.chosen,
        "Failover": list(target.failover),
        "Instead": status.instead,
        "Shares": {name: round(share * 100, 2) for name, share in status.shares},
    }


def add_observations(document: Json, observe: Callable[[str], Observations]) -> None:
    """Adds `CallerStates`, `Rank` and `Undelivered` to the instances that are configured to get requests.

    `observe(service)` returns what sidecars have reported of that service's instances.
    """
    for target in document.get("Targets", {}).values():
        observations = observe(qualified(target["Service"], target["Peer"]))
        for instance in target["Instances"]:
            place = instance["Instance"].split("/")[1], instance["ServiceID"]
            counts, answered, undelivered = observations.get(place, Observed(None, 0, 0))
            if undelivered and instance["Takes"]:
                instance |= {"Undelivered": undelivered, "Answered": answered}
            if instance.get("Unknown") and not counts:
                continue  # callers do not report an instance that has not answered them
            is_in_panic = instance.get("Status") == "critical" and not instance.get("Unknown")
            if counts is not None and instance["Takes"] and not is_in_panic:
                instance["CallerStates"] = known = {code: counts[code] for code in REPORTED if code in counts}
                instance["Rank"] = max(
                    (REPORTED[code].rank for code in known), default=Rank.PREFERRED
                ).name.lower()


def _policy_json(target: Target) -> Json:
    return {
        "ConnectTimeoutS": target.connect_timeout_s,
        "MaxConnections": target.connections_max,
        "MaxPendingRequests": target.pending_max,
        "MaxRequests": target.requests_max,
        "EjectedAfterFailures": target.ejection.consecutive_failures,
        "EjectedForS": min(target.ejection.base_s or HALF_LIFE_MIN_S, target.ejection.max_s),
        "PanicPercent": target.panic_percent,
        "ByLocality": target.by_locality,
    }


def inbound_json(result: InboundExplanation, origins: Origins) -> Json:
    named = (key for key in origins if key.startswith("intention/") and key[10:] in result.reason)
    # The longest intention name wins, because one peer's name may be a prefix of another's.
    name = max(named, key=len, default="")
    return {
        "Allowed": result.refused is None,
        "Refused": result.refused.value if result.refused else "",
        "Reason": result.reason,
        "From": _origins_of(origins, name),
        "Path": result.path,
        "RateLimits": [rate_limit_json(limit, origins) for limit in result.limits],
        "Faults": [
            _fault_json(fault, origins) | {"TimedOutPercent": round(100 * late, 1)}
            for fault, late in zip(result.faults, late_shares(result.faults, result.timeout_s), strict=True)
        ],
        "TimeoutS": result.timeout_s,
        **({"MaxInboundRequests": result.requests_max} if result.requests_max else {}),
        **({"Unknown": result.reason} if result.is_unknown else {}),
    }


def rate_limit_json(limit: RateLimit, origins: Origins) -> Json:
    return {
        "Name": limit.name,
        "Asks": list(list_conditions(limit)),
        "RequestsPerSecond": limit.per_second,
        "Burst": limit.burst,
        "PerCaller": limit.per_caller,
        "From": _origins_of(origins, f"limit/{limit.name}"),
    }


def _fault_json(fault: Fault, origins: Origins) -> Json:
    return {
        "Name": fault.name,
        "Asks": list(list_conditions(fault)),
        "Percent": fault.ppm / 10_000,
        "Abort": {"HTTPStatus": fault.abort.http_status, "GRPCStatus": fault.abort.grpc_status}
        if fault.abort
        else None,
        "Delay": _delay_text(fault.delay) if fault.delay else "",
        "BytesPerSecond": fault.bytes_per_second,
        "Reset": fault.reset,
        "EndsUnixS": fault.ends_s,
        "From": _origins_of(origins, f"fault/{fault.name}"),
    }


def _delay_text(delay: Delay) -> str:
    match delay.distribution:
        case Distribution.FIXED:
            return f"{delay.fixed_s:g}s"
        case Distribution.UNIFORM:
            return f"uniform {delay.least_s:g}s to {delay.most_s:g}s"
        case Distribution.NORMAL:
            return f"normal {delay.mean_s:g}s +- {delay.deviation_s:g}s"
        case Distribution.EXPONENTIAL:
            return f"exponential, {delay.mean_s:g}s on average"
