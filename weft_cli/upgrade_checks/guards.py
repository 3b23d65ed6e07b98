"""Finds the stored guards, denies and retries that hold for other requests than in the previous release."""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple
from urllib.parse import quote

from weft.answers import Json

from ..client.api import ApiClient
from .finding import Finding

_ALL_PORTS = "", "*"
_RETRY_CONDITIONS = "RetryOn", "RetryOnStatusCodes", "RetryOnConnectFailure"


class _IngressRule(NamedTuple):
    route: str
    at: int
    gateways: set[str]
    services: set[str]
    filters: Json  # with those of its services
    paths: list[str]  # the prefixes that its backends get; a regex counts as "/"

    @property
    def name(self) -> str:
        return f"http-route/{self.route} Rules[{self.at}]"


def _entries(api: ApiClient, kind: str) -> list[Json]:
    return list(api.get(f"/v1/config/{kind}") or ())


def _items(owner: Json, key: str) -> list[Json]:
    return list(owner.get(key) or ())


def _part(owner: Json, key: str) -> Json:
    return dict(owner.get(key) or {})


def _local_sources(entry: Json) -> Iterator[Json]:
    return (source for source in _items(entry, "Sources") if not source.get("Peer"))


def _ingress_rules(api: ApiClient) -> Iterator[_IngressRule]:
    for route in _entries(api, "http-route"):
        gateways = {parent["Name"] for parent in _items(route, "Parents")}
        for at, rule in enumerate(_items(route, "Rules")):
            services = _items(rule, "Services")
            filters = _part(rule, "Filters")
            for service in services:
                for name, value in _part(service, "Filters").items():
                    if value:
                        filters[name] = _part(filters, name) | value if isinstance(value, dict) else value
            rewrite = _part(filters, "URLRewrite")
            matched = (_part(match, "Path") for match in _items(rule, "Matches") or [{}])
            paths = ["/" if path.get("Match") == "regex" else path.get("Value", "/") for path in matched]
            if new := rewrite.get("Path") or rewrite.get("ReplaceFullPath"):
                paths = [new]
            names = {service["Name"] for service in services}
            yield _IngressRule(route["Name"], at, gateways, names, filters, paths)


def check_rewrites(api: ApiClient) -> Iterator[Finding]:
    rules = list(_ingress_rules(api))
    routers = {entry["Name"]: entry for entry in _entries(api, "service-router")}
    gateways = {entry["Name"]: entry for entry in _entries(api, "api-gateway")}
    for rule in rules:
        rewrites = {rule.name: rule.paths} if rule.filters.get("URLRewrite") else {}
        for service in sorted(rule.services & routers.keys()):
            for at, route in enumerate(_items(routers[service], "Routes")):
                if new := _part(route, "Destination").get("PrefixRewrite"):
                    rewrites[f"service-router/{service} Routes[{at}], behind {rule.name},"] = [new]
        for name, paths in rewrites.items():
            met = (other for other in rules if other is not rule and _meets(rule, paths, other, gateways))
            if guarded := ", ".join(other.name for other in met):
                text = f"{name} rewrites requests, which may then have to pass the guards of {guarded}"
                yield Finding(
                    "rewrite", rule.route, f"{text}; to keep a path open, give it a rule without guards"
                )


def _meets(rule: _IngressRule, paths: list[str], other: _IngressRule, gateways: dict[str, Json]) -> bool:
    shared = [gateways[name] for name in rule.gateways & other.gateways if name in gateways]
    pairs = product(map(str.lower, paths), map(str.lower, other.paths))
    if not shared or not any(ours.startswith(theirs) or theirs.startswith(ours) for ours, theirs in pairs):
        return False
    if _part(other.filters, "DirectResponse").get("StatusCode", 200) // 100 == 4:
        return True
    if not rule.services & other.services:
        return False
    own, theirs = ([owner.filters.get(name) for name in ("JWT", "ExtAuthz")] for owner in (rule, other))
    if any(
        guard and guard != kept and not guard.get("Disabled") for guard, kept in zip(theirs, own, strict=True)
    ):
        return True
    is_exempt = bool(_part(rule.filters, "ExtAuthz").get("Disabled"))
    # The gateway's own guards differ between rules that override them, and between listeners.
    return (is_exempt and own != theirs) or any(
        _has_general_guards(gateway, is_overridden=own != theirs) for gateway in shared
    )


def _has_general_guards(gateway: Json, *, is_overridden: bool) -> bool:
    listeners = _items(gateway, "Listeners")
    if is_overridden and (gateway.get("ExtAuthz") or any(listener.get("Default") for listener in listeners)):
        return True
    return len(listeners) > 1 and any(
        owner.get("Default") or owner.get("Override") or _part(owner, "TLS").get("FrontendValidation")
        for owner in (gateway, *listeners)
    )


def check_denies(api: ApiClient) -> Iterator[Finding]:
    for entry in _entries(api, "service-intentions"):
        for source in _items(entry, "Sources"):
            for at, permission in enumerate(permissions := _items(source, "Permissions")):
                is_deny = permission["Action"] == "deny"
                is_allowed_later = any(
                    later["Action"] == "allow" and (is_deny or not later.get("JWT"))
                    for later in permissions[at + 1 :]
                )
                if (
                    (is_deny or permission.get("JWT"))
                    and is_allowed_later
                    and _has_other_spellings(permission)
                ):
                    name = f"{source['Name']} => {entry['Name']}"
                    what = "denies" if is_deny else "keeps later allows from"
                    text = f"Permissions[{at}] of intention {name} also {what} its path in any letter case"
                    remedy = "allow before it what must still pass"
                    yield Finding("deny", name, f"{text}, with or without a final slash; {remedy}")


def _has_other_spellings(permission: Json) -> bool:
    http = _part(permission, "HTTP")
    if prefix := http.get("PathPrefix"):
        return bool(prefix != "/" and (prefix.endswith("/") or not http.get("CaseInsensitive")))
    return bool(permission.get("GRPC") or http.get("PathRegex") or http.get("PathExact", "/") != "/")


def check_port_guards(api: ApiClient) -> Iterator[Finding]:
    for entry in _entries(api, "service-defaults"):
        ports = _items(entry, "Ports")
        guarded = {port["Name"] for port in ports if _part(port, "ExtAuthz").get("Service")}
        named = {port["Name"] for port in ports}
        yield from _check_instances(api, entry["Name"], "the authoriser", guarded, named)
    for entry in _entries(api, "service-intentions"):
        for source in _items(entry, "Sources"):
            guarded = set[str]()
            waiting = set[str]()  # without a later allow for all ports, other ports are denied anyway
            for permission in _items(source, "Permissions"):
                port = permission.get("Port", "")
                if port in _ALL_PORTS and permission["Action"] == "allow":
                    guarded |= waiting
                elif port not in _ALL_PORTS and (permission["Action"] == "deny" or permission.get("JWT")):
                    waiting.add(port)
            named = {permission.get("Port", "") for permission in _items(source, "Permissions")} - {""}
            yield from _check_instances(
                api, entry["Name"], f"the permission for {source['Name']}", guarded, named
            )


def _check_instances(
    api: ApiClient, service: str, guard: str, guarded: set[str], named: set[str]
) -> Iterator[Finding]:
    if not guarded:
        return
    for name in api.get("/v1/catalog/services") if service == "*" else [service]:
        for row in api.get(f"/v1/catalog/service/{quote(name, safe='')}"):
            has = {port["Name"] for port in _items(row, "ServicePorts")}
            if (lacking := guarded - has) and (not has or has - named) and not row.get("ServiceKind"):
                instance = f"{row['Node']}/{row['ServiceID']}"
                text = f"instance {instance} of {name} has no port {', '.join(sorted(lacking))}, so {guard}"
                remedy = "register the name, or name its ports in the same entry"
                yield Finding(
                    "port", instance, f"{text} at that port will apply to its other ports; {remedy}"
                )


def check_retries(api: ApiClient) -> Iterator[Finding]:
    retries = {rule.name: _part(rule.filters, "RetryFilter") for rule in _ingress_rules(api)}
    for entry in _entries(api, "service-router"):
        for at, route in enumerate(_items(entry, "Routes")):
            retries[f"service-router/{entry['Name']} Routes[{at}]"] = _part(route, "Destination")
    for name, retry in retries.items():
        if retry.get("NumRetries") and not any(map(retry.get, _RETRY_CONDITIONS)):
            text = f"{name} will not repeat a POST or a gRPC call that an instance may have seen"
            yield Finding("retry", name, f'{text}; if that is safe, add RetryOn = ["unavailable"]')


def check_denied_failovers(api: ApiClient) -> Iterator[Finding]:
    routing = [
        entry for kind in ("resolver", "router", "splitter") for entry in _entries(api, f"service-{kind}")
    ]
    abroad = {entry["Name"] for entry in routing if _names_peer(entry)}
    if any(group.get("DefaultForFailover") for group in _entries(api, "sameness-group")):
        abroad.add("any service")
    for entry in _entries(api, "service-intentions"):
        is_concerned = entry["Name"] in abroad or "any service" in abroad or (entry["Name"] == "*" and abroad)
        for source in _local_sources(entry) if is_concerned else ():
            by_port = (permission.get("Port") for permission in _items(source, "Permissions"))
            if source.get("Action") == "deny" or any(by_port):
                name = f"{source['Name']} => {entry['Name']}"
                text = f"what intention {name} denies will not reach a peer by routes or fail-over either"
                yield Finding("failover", name, f"{text}; allow here the callers that must go there")


def _names_peer(value: object) -> bool:
    if isinstance(value, dict):
        return bool(value.get("Peer") or value.get("SamenessGroup")) or any(map(_names_peer, value.values()))
    return isinstance(value, list) and any(map(_names_peer, value))
