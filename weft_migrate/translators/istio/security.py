"""Authorization policies become intentions, and request authentications become JWT providers."""

import base64
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import NamedTuple

from weft.answers import Json

from ..plan import Level, compact
from ..source import Field
from ..validation import INTENTIONS
from .inventory import Inventory, Service
from .rules import NOBODY, Callee, Identity, PolicyRule

_NEEDS_TOKEN = {"from": [{"source": {"notRequestPrincipals": ["*"]}}]}
_ALL_REQUESTS = {"PathPrefix": "/"}


class _Policy(NamedTuple):
    resource: Field
    action: str
    is_whole: bool  # the policy selects every workload of the service


def translate_security(mesh: Inventory) -> None:
    plan = mesh.plan
    policies = [policy for policy in mesh.of_kind("AuthorizationPolicy") if _is_enforced(mesh, policy)]
    for resource in (*policies, *mesh.of_kind("RequestAuthentication")):
        _guess_service(mesh, resource)
    issuers: dict[str, dict[str, str]] = defaultdict(dict)
    for resource in mesh.of_kind("RequestAuthentication"):
        providers = dict(_add_jwt_providers(mesh, resource))
        for service, is_whole in _selected_services(mesh, resource):
            plan.spend(len(providers), resource)
            issuers[service.name] |= providers if is_whole else {}
    bound: dict[str, list[_Policy]] = defaultdict(list)
    for resource in policies:
        action = "allow" if _action(resource) == "ALLOW" else "deny"
        for service, is_whole in _selected_services(mesh, resource):
            bound[service.name].append(_Policy(resource, action, is_whole))
    callers = _Callers(mesh)
    for name, own in bound.items():
        _add_intentions(mesh, mesh.services[name], own, issuers[name], callers)
    for resource in policies:
        resource["spec"].skip("rules")  # mark as read: PolicyRule has already reported unusable parts
        for unread in resource.unread_fields():
            plan.drop(unread, "Weft does not know this part of a policy.", Level.WIDER)
    if not plan.target.allows_calls:
        text = "No policy covers it, so Istio allows all callers. If Weft's default is deny, add intentions."
        for name in mesh.services.keys() - bound.keys():
            plan.note(Level.TODO, f"service {name}", text)
    strict = [policy for policy in mesh.of_kind("PeerAuthentication") if _peer_mode(mesh, policy) == "STRICT"]
    if callers.without_principal:
        for resource in strict:
            _deny_without_principal(mesh, resource, callers.without_principal)
    if bound:
        text = "A caller that is denied all requests can get a connection reset, where Istio sent 403."
        plan.note(Level.CHANGED, "", text)
    if bound or strict:
        text = "Callers can bypass a sidecar, unless its application listens only on loopback."
        plan.note(Level.WIDER, "", text)


def _action(policy: Field) -> str:
    return policy["spec"]["action"].choice("ALLOW", "DENY", "AUDIT", "CUSTOM")


def _is_enforced(mesh: Inventory, policy: Field) -> bool:
    if _action(policy) == "AUDIT" or policy["metadata"]["annotations"]["istio.io/dry-run"].flag():
        mesh.plan.drop(policy, "The policy only logs. Use the access log or `weft tap`.")
        return False
    mesh.plan.drop(policy["spec"]["provider"], "The plan denies these requests; set up ExtAuthz by hand.")
    return True


def _peer_mode(mesh: Inventory, resource: Field) -> str:
    spec = resource["spec"]
    spec.skip("selector")
    for setting in (spec["mtls"], *dict(spec["portLevelMtls"].pairs()).values()):
        if setting["mode"].choice("UNSET", "STRICT", "PERMISSIVE", "DISABLE") in ("PERMISSIVE", "DISABLE"):
            mesh.plan.drop(setting["mode"], "The sidecar refuses plaintext. Use an ingress gateway for it.")
    return spec["mtls"]["mode"].text().upper()


def _deny_without_principal(mesh: Inventory, strict: Field, names: Collection[str]) -> None:
    """Denies calls from the services `names`, which have workloads without an Istio proxy. Istio's STRICT
    mTLS kept those workloads out. In Weft they get a sidecar, and could otherwise call."""
    namespace = mesh.namespace(strict)
    labels = _labels(strict)
    for service in mesh.services.values():
        mesh.plan.spend(1, strict)
        if service.is_outside or namespace not in (service.namespace, mesh.options.root_namespace):
            continue
        fits = zip(mesh.match_labels(labels, service.workloads, strict), service.workloads, strict=True)
        if service.workloads and not any(
            is_selected and workload.has_principal for is_selected, workload in fits
        ):
            continue
        entry = mesh.plan.entry(INTENTIONS, service.name, strict)
        others = [source for source in entry.get("Sources", ()) if source["Name"] not in names]
        entry["Sources"] = [*({"Name": name, "Action": "deny"} for name in sorted(names)), *others]
        mesh.plan.spend_on(entry, strict)
        text = "The plan denies the services that have a workload without a sidecar in Istio; see --identity."
        mesh.plan.note(Level.CHANGED, strict, text)


def _labels(resource: Field) -> dict[str, str]:
    return resource["spec"]["selector"]["matchLabels"].text_map()


def _app_label(labels: dict[str, str]) -> str:
    return labels.get("app") or labels.get("app.kubernetes.io/name", "")


def _guess_service(mesh: Inventory, resource: Field) -> None:
    labels = _labels(resource)
    if _app_label(labels) and not mesh.selected_workloads(labels, resource):
        name = mesh.service(_app_label(labels), resource).name
        text = f"No workload in the input has these labels. The plan assumes the service {name}."
        level = Level.WIDER if mesh.plan.target.allows_calls else Level.CHANGED
        mesh.plan.note(level, resource["spec"]["selector"], text)


def _selected_services(mesh: Inventory, resource: Field) -> list[tuple[Service, bool]]:
    """Returns each service that a policy selects, paired with whether it selects all of its workloads."""
    plan = mesh.plan
    labels = _labels(resource)
    namespace = mesh.namespace(resource)
    is_global = namespace == mesh.options.root_namespace
    selected = []
    if resource["spec"]["targetRef"] or resource["spec"]["targetRefs"]:
        plan.drop(resource, "Weft does not read targetRefs. Give the policy a selector.", Level.WIDER)
        return []
    app = mesh.qualified_name(_app_label(labels), namespace) if _app_label(labels) and not is_global else ""
    candidates = mesh.candidate_services(labels, app) if app else mesh.services.values()
    for service in candidates:
        plan.spend(1, resource)
        if service.is_outside or (not is_global and service.namespace != namespace):
            continue
        fits = mesh.match_labels(labels, service.workloads, resource)
        if any(fits) or not labels:
            selected.append((service, all(fits)))
        elif not fits and service.name == mesh.qualified_name(_app_label(labels), service.namespace):
            selected.append((service, len(labels) == 1))
        elif not fits and not _app_label(labels):
            text = f"The input lacks the workloads of {service.name}, so the plan does not apply it there."
            plan.note(Level.WIDER, resource, text)
    if not selected:
        plan.drop(resource, "It selects no service in the input. Add Services and workloads.", Level.WIDER)
    elif not labels and plan.target.allows_calls:
        plan.note(Level.WIDER, resource, "This cluster allows calls to services that the input lacks.")
    for gateway in mesh.of_kind("Gateway"):
        own = gateway["spec"]["selector"].text_map()
        pods = mesh.selected_workloads(own, gateway) if own else []
        is_named = "gateway" in " ".join(labels.values()) or own.items() & labels.items()
        is_pod = any(mesh.match_labels(labels, [pod for pod in pods if pod.namespace == namespace], resource))
        if is_global or is_named or is_pod or not (labels or pods):
            text = "It no longer guards any ingress gateway. Intentions apply only behind the gateway."
            plan.note(Level.WIDER, resource, text)
    return selected


class _Callers:
    def __init__(self, mesh: Inventory) -> None:
        workloads = [
            (name, workload) for name, service in mesh.services.items() for workload in service.workloads
        ]
        overridden = {name for _, name in mesh.options.identities}
        pairs = [
            (name, Identity(workload.namespace, workload.account) if workload.has_principal else NOBODY)
            for name, workload in workloads
            if workload.has_principal or name not in overridden
        ]
        self.without_principal = {name for name, identity in pairs if identity == NOBODY}
        for text, name in mesh.options.identities:
            namespace, _, account = text.rpartition("/")
            pairs.append((name, Identity(namespace or mesh.options.namespace, account)))
        self.everyone = {identity for _, identity in pairs} | {
            Identity(workload.namespace, workload.account) for _, workload in workloads
        }
        self._identities: dict[str, set[Identity]] = defaultdict(set)
        self._by_account: dict[str, set[str]] = defaultdict(set, {"*": {name for name, _ in pairs}})
        for name, identity in pairs:
            self._identities[name].add(identity)
            self._by_account[identity.account].add(name)

    def referenced_by(self, rules: list[PolicyRule]) -> dict[str, set[Identity]]:
        accounts = {account for rule in rules for account in rule.accounts}
        names = sorted(self.without_principal.union(*(self._by_account[account] for account in accounts)))
        return {name: self._identities[name] for name in names}


def _add_intentions(
    mesh: Inventory, service: Service, policies: list[_Policy], issuers: dict[str, str], callers: _Callers
) -> None:
    entry = mesh.plan.entry(INTENTIONS, service.name, policies[0].resource)
    by_port = {}
    for port_service in (service, *service.others):
        callee = Callee(frozenset(map(port_service.port_of, service.workloads)) - {0}, issuers)
        by_port[port_service.weft_port] = _access_by_caller(mesh, service, policies, callee, callers)
    names = dict.fromkeys(name for by_caller in by_port.values() for name in by_caller if name != "*")
    entry["Sources"] = [
        {
            "Name": name,
            **_merge_ports(
                {port: by_caller.get(name, by_caller["*"]) for port, by_caller in by_port.items()}
            ),
        }
        for name in (*names, "*")
    ]


def _merge_ports(by_port: dict[str, Json]) -> Json:
    first, *others = by_port.values()
    if all(other == first for other in others):
        return first
    rules = (
        (port, rule) for port, access in by_port.items() for rule in access.get("Permissions") or [access]
    )
    return {"Permissions": [{"Port": port, **rule} for port, rule in rules]}


def _access_by_caller(
    mesh: Inventory, service: Service, policies: list[_Policy], callee: Callee, callers: _Callers
) -> dict[str, Json]:
    entry = mesh.plan.entry(INTENTIONS, service.name, policies[0].resource)
    issuers = callee.issuers
    allowing = [policy for policy in policies if policy.action == "allow"]
    is_uniform = all(_labels(policy.resource) == _labels(allowing[0].resource) for policy in allowing)
    rules = []
    for resource, action, is_whole in policies:
        if not is_whole and action == "allow" and not is_uniform:
            text = f"It selects a part of {service.name}, and intentions cover all. The plan omits its rules."
            mesh.plan.note(Level.DROPPED, resource, text)
            continue
        if not is_whole:
            mesh.plan.note(Level.CHANGED, resource, f"It now covers all instances of {service.name}.")
        for rule in filter(None, resource["spec"]["rules"]):
            if action == "deny" and rule.value == _NEEDS_TOKEN and issuers:
                mesh.plan.spend(len(issuers), rule)
                entry["JWT"] = {"Providers": [{"Name": issuer} for issuer in issuers]}
            else:
                rules.append(PolicyRule(mesh, rule, action, callee, callers.everyone))
    others = _decision(rules, [None], is_open=not allowing)
    named = {
        name: _common_access(mesh, rules, name, identities, is_open=not allowing)
        for name, identities in callers.referenced_by(rules).items()
    }
    return {name: access for name, access in named.items() if access != others} | {"*": others}


def _common_access(
    mesh: Inventory, rules: list[PolicyRule], name: str, identities: Collection[Identity], *, is_open: bool
) -> Json:
    first, *others = (_decision(rules, [identity], is_open=is_open) for identity in identities)
    if all(other == first for other in others):
        return first
    text = (
        f"It tells the workloads of {name} apart, and intentions name services. They all get the access that "
        "they share. Define a service for each account."
    )
    for rule in rules:
        one, *rest = (rule.permissions([identity]) for identity in identities)
        if any(other != one for other in rest):
            mesh.plan.note(Level.DROPPED, rule.origin, text)
    return _decision(rules, identities, is_open=is_open)


def _decision(rules: list[PolicyRule], caller: Collection[Identity | None], *, is_open: bool) -> Json:
    """Returns the Action or Permissions of one intention source. Every applicable denial is repeated here,
    ahead of the allows, because Weft evaluates only the most specific source that matches a caller."""
    permissions = [permission for rule in rules for permission in rule.permissions(caller)]
    permissions.sort(key=lambda permission: (permission["Action"] == "allow", "JWT" in permission))
    denials = [permission for permission in permissions if permission["Action"] == "deny"]
    allow_all = {"Action": "allow", "HTTP": _ALL_REQUESTS}
    if any(denial["HTTP"] == _ALL_REQUESTS for denial in denials) or (permissions == denials and not is_open):
        return {"Action": "deny"}
    if is_open or allow_all in permissions:
        return {"Permissions": [*denials, allow_all]} if denials else {"Action": "allow"}
    return {"Permissions": permissions}


def _add_jwt_providers(mesh: Inventory, resource: Field) -> Iterator[tuple[str, str]]:
    """Adds a jwt-provider entry for each JWT rule of a RequestAuthentication. Yields (name, issuer)."""
    plan = mesh.plan
    rules = list(resource["spec"]["jwtRules"])
    text = "Istio refuses every invalid JWT. Weft checks a JWT only where an intention requires one."
    plan.note(Level.WIDER, resource, text)
    for number, rule in enumerate(rules, 1):
        if not rule["jwks"] and not rule["jwksUri"]:
            plan.drop(rule, "Weft does not discover keys. Add the issuer's jwksUri.")
            continue
        name = mesh.name(resource) + (f"-{number}" if rules[1:] else "")
        forwards = rule["forwardOriginalToken"].flag()
        headers = [(header["name"].required(), header["prefix"].text()) for header in rule["fromHeaders"]]
        others = [{"QueryParam": {"Name": parameter}} for parameter in rule["fromParams"].texts()]
        others += [{"Cookie": {"Name": cookie}} for cookie in rule["fromCookies"].texts()]
        if forwards and not headers and not others:
            headers = [("Authorization", "Bearer ")]
        places = [
            {"Header": {"Name": header, "ValuePrefix": start, "Forward": forwards}}
            for header, start in headers
        ]
        keys = base64.b64encode(rule["jwks"].text().encode()).decode()
        provider = {
            "Issuer": rule["issuer"].text(),
            "Audiences": rule["audiences"].texts(),
            "JSONWebKeySet": {"Local": {"JWKS": keys}}
            if keys
            else {"Remote": {"URI": rule["jwksUri"].text()}},
            "Locations": [*places, *others],
            "Forwarding": {"HeaderName": rule["outputPayloadToHeader"].text()},
        }
        text = "A caller can now set these headers. Read the claims from the Forwarding header."
        plan.drop(rule["outputClaimToHeaders"], text, Level.WIDER)
        plan.entry("jwt-provider", name, rule).update(compact(provider))
        yield name, rule["issuer"].text()
