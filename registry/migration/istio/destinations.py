"""A DestinationRule becomes a resolver, and upstream settings of its callers."""

import json
import re
from collections.abc import Collection, Mapping

from .. import traffic
from ..plan import Json, Level, Plan, compact
from ..source import Field
from .inventory import Inventory

MAX_EJECTION_PERCENT = 10  # Istio's default
_POLICIES = {
    "ROUND_ROBIN": "round_robin",
    "RANDOM": "random",
    "LEAST_REQUEST": "least_request",
    "LEAST_CONN": "least_request",
}


def subset_name(name: str) -> str:
    return re.sub(r"[^a-z0-9-]", "-", name.lower())


def subset(labels: Mapping[str, str]) -> Json:
    tests = []
    for label, value in sorted(labels.items()):
        key = traffic.meta_key(label)
        selector = f".{key}" if re.fullmatch(r"[A-Za-z]\w*", key) else f'["{key}"]'
        text = value if re.fullmatch(r"v[0-9]+", value) else json.dumps(value, ensure_ascii=False)
        tests.append(f"Service.Meta{selector} == {text}")
    return {"Filter": " and ".join(tests)}


def destination_rule(mesh: Inventory, rule: Field, callers: Mapping[str, Collection[str] | None]) -> None:
    """`callers` has the upstreams of each service with workloads; None stands for all."""
    plan, spec = mesh.plan, rule["spec"]
    if "*" in spec["host"].required() or spec["workloadSelector"]:
        plan.drop(rule, "A resolver is for one service and all its callers. See UpstreamConfig for others.")
        return
    name, policy = mesh.service(spec["host"].text(), rule).name, spec["trafficPolicy"]
    for it in spec["subsets"]:
        subsets = plan.entry("service-resolver", name, rule).setdefault("Subsets", {})
        made = subset(it["labels"].text_map())
        if subsets.setdefault(subset_name(it["name"].required()), made) != made:
            plan.drop(it, "Another subset of this service has the same name in Weft. Rename one.")
        plan.drop(it["trafficPolicy"], "The policy of a service holds for all its subsets.")
    if policy["tls"]["mode"].text("ISTIO_MUTUAL") != "ISTIO_MUTUAL":
        text = "Sidecars always use mutual TLS. For TLS to an outside host, use an egress gateway."
        plan.drop(policy["tls"], text)
    plan.drop(policy["portLevelSettings"], "A Weft service has one port. Move the settings up one level.")
    own = {
        "LoadBalancer": _balancer(plan, policy["loadBalancer"]),
        "ConnectTimeout": policy["connectionPool"]["tcp"]["connectTimeout"].text(),
        "PrioritizeByLocality": policy["loadBalancer"]["localityLbSetting"]["enabled"].flag()
        and {"Mode": "failover"},
    }
    for key, value in compact(own).items():
        if plan.entry("service-resolver", name, rule).setdefault(key, value) != value:
            plan.note(Level.DROPPED, policy, f"Another DestinationRule already sets {key}.")
    names = (
        it for it, upstreams in callers.items() if it != name and (upstreams is None or name in upstreams)
    )
    if settings := _upstream_settings(plan, policy):
        plan.spend(len(callers), rule)
        traffic.override(plan, names, name, settings, policy)


def _balancer(plan: Plan, balancer: Field) -> Json:
    simple, hashed = balancer["simple"], balancer["consistentHash"]
    if simple.text() not in (*_POLICIES, "UNSPECIFIED"):
        plan.drop(simple, "Weft always balances among the registered instances.")
    slow_start = (balancer["warmup"]["duration"] or balancer["warmupDurationSecs"]).text()
    if not hashed:
        return {"Policy": _POLICIES.get(simple.text()), "SlowStart": slow_start}
    cookie = hashed["httpCookie"]
    names = {
        "header": hashed["httpHeaderName"],
        "query_parameter": hashed["httpQueryParameterName"],
        "cookie": cookie["name"],
    }
    source: Json = next(({"Field": key, "FieldValue": it.text()} for key, it in names.items() if it), {})
    ttl = cookie["ttl"].text()
    source["CookieConfig"] = {"Path": cookie["path"].text()} | (
        {"Session": True} if ttl == "0s" else {"TTL": ttl}
    )
    source["SourceIP"] = hashed["useSourceIp"].flag()
    plan.drop(hashed["maglev"]["tableSize"], "Weft chooses the size of the table.")
    size = hashed["ringHash"]["minimumRingSize"] or hashed["minimumRingSize"]
    return {
        "Policy": "maglev" if hashed["maglev"] else "ring_hash",
        "HashPolicies": [source],
        "RingHashConfig": {"MinimumRingSize": size.integer()},
        "SlowStart": slow_start,
    }


def _upstream_settings(plan: Plan, policy: Field) -> Json:
    pool, outliers = policy["connectionPool"], policy["outlierDetection"]
    limits = {
        "MaxConnections": pool["tcp"]["maxConnections"].integer(),
        "MaxPendingRequests": traffic.pending_requests(plan, pool["http"]["http1MaxPendingRequests"]),
        "MaxConcurrentRequests": pool["http"]["http2MaxRequests"].integer(),
    }
    plan.drop(pool["http"]["maxRetries"], "Set RetryBudget on the routes.")
    found: Json = compact({"Limits": limits})
    if outliers:
        errors = outliers["consecutive5xxErrors"].integer(5)
        gateway_errors = (outliers["consecutiveGatewayErrors"] or outliers["consecutiveErrors"]).integer()
        found["PassiveHealthCheck"] = {
            "Consecutive5xx": errors,
            "EnforcingConsecutive5xx": None if errors else 0,
            "ConsecutiveGatewayFailure": gateway_errors,
            "Interval": outliers["interval"].text(),
            "BaseEjectionTime": outliers["baseEjectionTime"].text(),
            "MaxEjectionPercent": outliers["maxEjectionPercent"].integer() or MAX_EJECTION_PERCENT,
            "PanicPercent": outliers["minHealthPercent"].integer() or None,
        }
    return found
