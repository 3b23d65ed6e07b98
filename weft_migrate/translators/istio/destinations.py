"""Translates an Istio DestinationRule into a service-resolver, and into upstream settings of its callers."""

import json
import re
from collections.abc import Collection, Mapping

from registry.config_entries.routing import ServiceResolver
from weft.answers import Json

from .. import traffic
from ..plan import Level, Plan, compact
from ..source import Field
from ..validation import prune_block
from .external_hosts import ExternalHosts
from .inventory import PARTIAL_NAME, UNKNOWN_HOST, Inventory, Service

MAX_EJECTION_PERCENT = 10  # Istio's default
_POLICIES = {
    "ROUND_ROBIN": "round_robin",
    "RANDOM": "random",
    "LEAST_REQUEST": "least_request",
    "LEAST_CONN": "least_request",
}


def subset_name(name: str) -> str:
    return re.sub(r"[^a-z0-9-]", "-", name.lower())


def subset_filter(labels: Mapping[str, str]) -> Json:
    tests = []
    for label, value in sorted(labels.items()):
        key = traffic.meta_key(label)
        selector = f".{key}" if re.fullmatch(r"[A-Za-z]\w*", key) else f'["{key}"]'
        text = value if re.fullmatch(r"v[0-9]+", value) else json.dumps(value, ensure_ascii=False)
        tests.append(f"Service.Meta{selector} == {text}")
    return {"Filter": " and ".join(tests)}


class Destinations:
    """Translates DestinationRules. `callers` maps each service to its upstreams; None means all."""

    def __init__(
        self, mesh: Inventory, outside: ExternalHosts, callers: Mapping[str, Collection[str] | None]
    ) -> None:
        self._mesh = mesh
        self._plan = mesh.plan
        self._outside = outside
        self._callers = callers
        self._ruled: dict[str, list[Field]] = {}  # the DestinationRules of each service

    def add(self, rule: Field) -> None:
        """Adds a DestinationRule's subsets, which routes need. `add_policies` adds its policy later."""
        plan = self._plan
        spec = rule["spec"]
        host = spec["host"].required()
        if "*" in host or spec["workloadSelector"]:
            text = "A resolver is for one service and all its callers. See UpstreamConfig for others."
            plan.drop(rule, text)
            return
        if self._mesh.is_partial_name(host):
            plan.drop(rule, PARTIAL_NAME)
            return
        service = self._outside.alias_host(host) if host in self._outside else self._mesh.service(host, rule)
        if "." in host and service.name == host and not service.is_declared:
            plan.note(Level.DROPPED, spec["host"], UNKNOWN_HOST)
        service.has_retry_limit |= bool(spec["trafficPolicy"]["connectionPool"]["http"]["maxRetries"])
        self._ruled.setdefault(service.name, []).append(rule)
        for subset in spec["subsets"]:
            subsets = plan.entry("service-resolver", service.name, rule).setdefault("Subsets", {})
            definition = subset_filter(subset["labels"].text_map())
            if subsets.setdefault(subset_name(subset["name"].required()), definition) != definition:
                plan.drop(subset, "Another subset of this service has the same name in Weft. Rename one.")
            # Dropping a subset's policy counts as wider access for an external host: it may have set TLS.
            level = Level.WIDER if service.is_outside else Level.DROPPED
            plan.drop(subset["trafficPolicy"], "The service's policy applies to all its subsets.", level)

    def add_policies(self, gateways: Collection[str]) -> None:
        """Translates each service's trafficPolicy, from the DestinationRule that Istio would choose. Call
        this after translating the routes, because they determine the ports of external hosts."""
        mesh = self._mesh
        for name, rules in self._ruled.items():
            shared = (mesh.services[name].namespace, mesh.options.root_namespace)
            with_policy = [rule for rule in rules if rule["spec"]["trafficPolicy"]]
            with_policy.sort(key=lambda rule: (*shared, mesh.namespace(rule)).index(mesh.namespace(rule)))
            for overridden in with_policy[1:]:
                self._plan.drop(
                    overridden["spec"]["trafficPolicy"], "Another DestinationRule takes precedence."
                )
            for rule in with_policy[:1]:
                links = self._outside.links(name)
                namespace = "" if mesh.namespace(rule) in shared or links else mesh.namespace(rule)
                services = [link.service for link in links] or [mesh.services[name]]
                ports = [service.port for service in services]
                policies = _policies_by_port(self._plan, rule["spec"]["trafficPolicy"], ports)
                for link in links:
                    self._outside.originate_tls(link, policies[link.service.port]["tls"])
                for service in services:
                    self._translate_policy(service, policies[service.port], namespace, gateways)

    def _translate_policy(
        self, service: Service, policy: Field, namespace: str, gateways: Collection[str]
    ) -> None:
        """Translates one trafficPolicy. If `namespace` is set, Istio applies it only to callers there."""
        plan = self._plan
        name = service.name
        if not service.is_outside and policy["tls"]["mode"].text("ISTIO_MUTUAL") != "ISTIO_MUTUAL":
            text = "Sidecars always use mutual TLS. For TLS to an outside host, use an egress gateway."
            plan.drop(policy["tls"], text)
        by_locality = policy["loadBalancer"]["localityLbSetting"]["enabled"]
        if by_locality.flag():
            plan.note(Level.TODO, by_locality, "Add a Locality to each service definition.")
        own = {
            "LoadBalancer": _translate_balancer(plan, policy["loadBalancer"]),
            "ConnectTimeout": policy["connectionPool"]["tcp"]["connectTimeout"].text(),
            "PrioritizeByLocality": by_locality.flag() and {"Mode": "failover"},
        }
        if own := compact(own):
            resolver = plan.entry("service-resolver", name, policy)
            resolver.update(prune_block(plan, ServiceResolver, own, policy))
            if namespace:
                plan.note(Level.CHANGED, policy, "Its balancing now applies to callers in all namespaces.")
        if traffic.protocol_of(plan, name) == "tcp":
            connections = policy["connectionPool"]["tcp"]["maxConnections"]
            if service.is_outside:
                plan.drop(connections, "Weft does not limit the TCP connections to an outside host.")
            else:
                traffic.limit_tcp(plan, name, connections)
        if settings := _upstream_settings(plan, policy, traffic.protocol_of(plan, name)):
            plan.spend(len(self._callers), policy)
            callers = {
                caller
                for caller, upstreams in self._callers.items()
                if (upstreams is None or name in upstreams or service.is_outside)
                and caller != name
                and namespace in ("", self._mesh.services[caller].namespace)
            }
            names = callers.union(() if namespace else gateways)
            traffic.add_upstream_overrides(plan, names, name, settings, policy)


def _policies_by_port(plan: Plan, policy: Field, ports: list[int]) -> dict[int, Field]:
    """Returns each port's policy. Port-level settings replace the whole policy and inherit nothing."""
    policies = dict.fromkeys(ports, policy)
    for port_policy in policy["portLevelSettings"]:
        if policies.get(number := port_policy["port"]["number"].integer()) is policy:
            policies[number] = port_policy
        else:
            plan.drop(port_policy, "The plan has no service for this port.")
    if policy not in policies.values():
        policy.skip("loadBalancer", "connectionPool", "outlierDetection", "tls")
    return policies


def _translate_balancer(plan: Plan, balancer: Field) -> Json:
    simple = balancer["simple"]
    hashed = balancer["consistentHash"]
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
    source: Json = next(
        ({"Field": key, "FieldValue": setting.text()} for key, setting in names.items() if setting), {}
    )
    ttl = cookie["ttl"].text()
    lifetime: Json = {"Session": True} if ttl == "0s" else {"TTL": ttl}
    source["CookieConfig"] = {"Path": cookie["path"].text()} | lifetime
    source["SourceIP"] = hashed["useSourceIp"].flag()
    plan.drop(hashed["maglev"]["tableSize"], "Weft chooses the size of the table.")
    size = hashed["ringHash"]["minimumRingSize"] or hashed["minimumRingSize"]
    return {
        "Policy": "maglev" if hashed["maglev"] else "ring_hash",
        "HashPolicies": [source],
        "RingHashConfig": {"MinimumRingSize": size.integer()},
        "SlowStart": slow_start,
    }


def _upstream_settings(plan: Plan, policy: Field, protocol: str) -> Json:
    pool = policy["connectionPool"]
    outliers = policy["outlierDetection"]
    http = pool["http"]
    if http["h2UpgradePolicy"].value == "UPGRADE" and protocol != "tcp":
        protocol = "http2"
    limits = traffic.translate_limits(
        plan,
        protocol,
        pool["tcp"]["maxConnections"],
        http["http1MaxPendingRequests"],
        http["http2MaxRequests"],
    )
    plan.drop(http["maxRetries"], "Set RetryBudget on the routes.")
    settings: Json = compact({"Limits": limits})
    if outliers:
        errors = outliers["consecutive5xxErrors"].integer(5)
        gateway_errors = (outliers["consecutiveGatewayErrors"] or outliers["consecutiveErrors"]).integer()
        settings["PassiveHealthCheck"] = {
            "Consecutive5xx": errors,
            "EnforcingConsecutive5xx": None if errors else 0,
            "ConsecutiveGatewayFailure": gateway_errors,
            "Interval": outliers["interval"].text(),
            "BaseEjectionTime": outliers["baseEjectionTime"].text(),
            "MaxEjectionPercent": outliers["maxEjectionPercent"].integer() or MAX_EJECTION_PERCENT,
            "PanicPercent": outliers["minHealthPercent"].integer() or None,
        }
    return settings
