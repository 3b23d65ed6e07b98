"""Translates Istio's resources into a migration plan, kind by kind, as they build on each other."""

from collections.abc import Sequence

from registry.catalog.tables.services import UPSTREAMS_MAX
from weft.answers import Json

from .. import traffic
from ..budget import Budget
from ..documents import Document
from ..plan import Level, Plan, Target, compact
from ..source import Field
from ..validation import add_definition, finalize_plan
from .destinations import Destinations
from .external_hosts import ExternalHosts
from .gateways import (
    attach_virtual_service,
    matches_host,
    move_forwarded_edits,
    report_unmatched,
    translate_gateways,
)
from .inventory import PARTIAL_NAME, Inventory, Options, Service
from .routes import MESH, Router, add_catch_all, gateway_names
from .security import translate_security


def translate(documents: Sequence[Document], options: Options, target: Target) -> Plan:
    """Builds the migration plan for Istio's resources. Raises UsageError for unreadable input."""
    mesh = Inventory(Plan(target, Budget(sum(document.chars for document in documents))), documents, options)
    sidecars = mesh.of_kind("Sidecar")
    callers = {
        service.name: _add_definitions(mesh, service, sidecars)
        for service in mesh.services.values()
        if service.workloads
    }
    for resource in sidecars:
        _report_sidecar(mesh.plan, resource)
    outside = ExternalHosts(mesh)
    destinations = Destinations(mesh, outside, callers)
    for resource in _oldest_first(mesh, "DestinationRule"):
        destinations.add(resource)
    _translate_virtual_services(mesh, outside)
    destinations.add_policies([key.name for key in mesh.plan.items if key.kind == "api-gateway"])
    outside.report_unused_endpoints()
    translate_security(mesh)
    mesh.add_aliases()
    for resource in mesh.of_kind("Telemetry"):
        _translate_telemetry(mesh, resource)
    for resource in mesh.of_kind("ServiceAccount"):
        resource.consume()  # mark as read: Weft identifies services by name, so it needs no service accounts
    for kind in mesh.other_kinds():
        for resource in mesh.of_kind(kind):
            _drop_unsupported(mesh.plan, kind, resource)
    for text in (traffic.OTHER_DEFAULTS, "Without a router, Weft retries only an unprocessed request, once."):
        mesh.plan.note(Level.CHANGED, "", text)
    return finalize_plan(mesh.plan)


def _add_definitions(mesh: Inventory, service: Service, sidecars: list[Field]) -> list[str] | None:
    """Adds the definitions of a service. Returns the upstreams that a Sidecar resource lists, or None."""
    upstreams = _upstreams(mesh, service, sidecars)
    # If there are too many upstreams, list none. A transparent proxy derives them from the intentions.
    listed = upstreams if upstreams and len(upstreams) <= UPSTREAMS_MAX else ()
    proxy = {"Mode": "transparent", "Upstreams": [{"DestinationName": upstream} for upstream in listed]}
    for workload in service.workloads:
        name = workload.name if workload.name.startswith(service.name) else f"{service.name}-{workload.name}"
        if f"{name}.json" in mesh.plan.definitions:
            name = f"{service.name}-{name}"
        definition = {
            "Name": service.name,
            "ID": name,
            "Address": workload.address,
            **service.ports_of(workload),
            "Meta": traffic.labels_to_meta(workload.labels),
            "Connect": {"SidecarService": {"Proxy": proxy}},
        }
        add_definition(mesh.plan, name, compact(definition), workload.resource)
    return upstreams


def _upstreams(mesh: Inventory, service: Service, sidecars: list[Field]) -> list[str] | None:
    fitting = []
    for resource in sidecars:
        selector = resource["spec"]["workloadSelector"]["labels"]
        labels = selector.text_map()
        namespace = mesh.namespace(resource)
        is_near = namespace in (service.namespace, mesh.options.root_namespace)
        if is_near and any(mesh.match_labels(labels, service.workloads, resource)):
            fitting.append(((namespace == service.namespace, bool(labels)), resource["spec"]["egress"]))
    if not fitting:
        return None
    egress = max(fitting, key=lambda pair: pair[0])[1]
    names = set()
    for namespace, _, pattern in (
        host.partition("/") for listener in egress for host in listener["hosts"].texts()
    ):
        namespace = service.namespace if namespace == "." else namespace
        mesh.plan.spend(len(mesh.hosts), egress)
        for host, name in mesh.hosts.items():
            if namespace in ("*", mesh.services[name].namespace) and matches_host(pattern, host):
                names.add(name)
    return sorted(names - {service.name}) if egress else None


def _report_sidecar(plan: Plan, resource: Field) -> None:
    spec = resource["spec"]
    spec.skip("workloadSelector")
    for egress in spec["egress"]:
        text = "The services in the input become Upstreams. Only intentions limit whom a service may call."
        plan.drop(egress["hosts"], text, Level.WIDER)
    if (mode := spec["outboundTrafficPolicy"]["mode"]).text() != "ALLOW_ANY":
        plan.drop(mode, "Weft does not block hosts outside the mesh. Use a firewall.", Level.WIDER)


def _oldest_first(mesh: Inventory, kind: str) -> list[Field]:
    return sorted(mesh.of_kind(kind), key=lambda resource: resource["metadata"]["creationTimestamp"].text())


def _translate_virtual_services(mesh: Inventory, outside: ExternalHosts) -> None:
    plan = mesh.plan
    routed = set[str]()
    listeners = translate_gateways(mesh, _oldest_first(mesh, "Gateway"))
    for resource in _oldest_first(mesh, "VirtualService"):
        spec = resource["spec"]
        is_used = False
        added = set[tuple[str, str]]()
        names = gateway_names(mesh, spec["gateways"], resource) or [MESH]
        for name in (name for name in names if name != MESH):
            if attach_virtual_service(mesh, outside, resource, listeners.get(name, []), added):
                is_used = True
            else:
                plan.drop(spec["gateways"], f"The plan has no listener of {name} for these routes.")
        own = _add_mesh_routers(mesh, outside, resource, spec, routed) if MESH in names else set()
        routed |= own
        text = (
            "Routes by SNI are not translated. At an ingress gateway, write a listener with the TLS.Mode "
            "Passthrough, and a tcp-route. Elsewhere, give each target a port of its own."
        )
        plan.drop(spec["tls"], text)
        if spec["exportTo"].texts() != ["*"]:
            plan.drop(spec["exportTo"], "A router applies to all callers.")
        if not is_used and not own:
            plan.drop(resource, "None of its hosts gets a router.")
            continue
        for route in {*spec["http"], *spec["tcp"]} - mesh.used_routes:
            plan.drop(route, "No call takes this route in Weft.")
    report_unmatched(mesh)
    move_forwarded_edits(mesh)


def _add_mesh_routers(
    mesh: Inventory, outside: ExternalHosts, resource: Field, spec: Field, routed: set[str]
) -> set[str]:
    """Adds a router for each host of a VirtualService, unless its service is in `routed` already. Returns the
    names of the services that got one."""
    plan = mesh.plan
    own = set()
    for host in spec["hosts"]:
        if mesh.is_partial_name(host.required()):
            plan.drop(host, PARTIAL_NAME)
            continue
        if not (spec["http"] or spec["tcp"]):
            continue
        service = _service_for_host(mesh, outside, host.text(), resource) if "*" not in host.text() else None
        if service is None or service.name in routed:
            plan.drop(host, "Each service has one router, and a router is for one service.")
        elif service.name not in own:
            own.add(service.name)
            router = Router(mesh, outside, resource, service.name, MESH, service.port)
            if spec["http"] and not (spec["tcp"] and traffic.protocol_of(plan, service.name) == "tcp"):
                router.add_http_routes()
                add_catch_all(mesh, service.name, resource)
            else:
                router.add_tcp_route()
            for other in service.others:
                router = Router(mesh, outside, resource, service.name, MESH, other.port, other.weft_port)
                if spec["http"] and other.protocol != "tcp":
                    router.add_http_routes()
                else:
                    router.add_tcp_route()
    return own


def _service_for_host(mesh: Inventory, outside: ExternalHosts, host: str, resource: Field) -> Service:
    if host in outside:
        return outside.alias_host(host)
    service = mesh.service(host, resource)
    if "." in host:
        mesh.hosts.setdefault(host, service.name)
    return service


def _translate_telemetry(mesh: Inventory, resource: Field) -> None:
    plan = mesh.plan
    spec = resource["spec"]
    if mesh.namespace(resource) != mesh.options.root_namespace or spec["selector"]:
        plan.drop(resource, "Tracing and AccessLogs in proxy-defaults apply to the whole mesh.")
        return
    settings: Json = {}
    for tracing in spec["tracing"]:
        is_off = tracing["disableSpanReporting"].flag()
        share = tracing["randomSamplingPercentage"].number()
        settings["Tracing"] = {"SamplePercent": 0 if is_off else share}
        plan.drop(tracing["providers"], "Set Tracing.OTLPEndpoint in proxy-defaults.", Level.TODO)
    for access_log in spec["accessLogging"]:
        settings["AccessLogs"] = {"Enabled": not access_log["disabled"].flag()}
        plan.note_harmless(access_log["providers"], "Sidecars write the access log to stdout, in JSON.")
    plan.drop(spec["metrics"], "Sidecars serve a fixed set of Prometheus metrics.")
    if compact(settings):
        plan.entry("proxy-defaults", "global", resource).update(compact(settings))


def _drop_unsupported(plan: Plan, kind: str, resource: Field) -> None:
    group = resource["apiVersion"].text()
    if "istio.io/" in group or kind == "NetworkPolicy":
        text = "Weft has no counterpart. If it refuses requests, use intentions or service-rate-limits."
        plan.drop(resource, text, Level.WIDER)
    elif group.startswith("gateway.networking.k8s.io/"):
        plan.drop(resource, "Write an api-gateway or http-route entry. They follow the same model.")
    else:
        plan.drop(resource, "This kind does not configure the mesh.")
