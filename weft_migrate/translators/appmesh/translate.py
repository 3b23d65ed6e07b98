"""Translates a whole App Mesh: virtual nodes become services, and virtual services become routers."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address

from registry.config_entries.routing import RouteDestination
from weft.answers import Json

from .. import traffic
from ..budget import Budget
from ..documents import Document
from ..plan import OUTPUT_STEPS, Key, Level, Plan, Target, compact
from ..source import Field, placeholders_in
from ..validation import DENY_ALL, INTENTIONS, add_definition, finalize_plan, prune_block
from . import gateways, nodes, routes
from .export import TASK, Export, read_export
from .nodes import Listener

# The first of the loopback addresses that virtual services get. Docker's DNS resolver uses 127.0.0.11.
FIRST_ADDRESS = IPv4Address("127.0.0.12")
RESOLVER_ADDRESSES = ("127.0.0.53", "127.0.0.54")  # never assigned: systemd-resolved listens here
_NODE_VARIABLES = ("APPMESH_RESOURCE_ARN", "APPMESH_VIRTUAL_NODE_NAME")


@dataclass(frozen=True, slots=True)
class Options:
    mesh: str = ""
    parameters: Mapping[str, str] = field(default_factory=dict)
    is_transparent: bool = True
    has_default_retries: bool = True


def translate(documents: Sequence[Document], options: Options, target: Target) -> Plan:
    """Builds the migration plan for an App Mesh export. Raises UsageError for unreadable input."""
    plan = Plan(target, Budget(sum(document.chars for document in documents)))
    export = read_export(plan, documents, options.parameters, options.mesh)
    _MeshTranslator(plan, export, options).translate()
    for mesh in export["mesh"].values():
        _report_egress_filter(plan, mesh["spec"]["egressFilter"])
        nodes.drop_ip_preference(plan, mesh["spec"]["serviceDiscovery"])
    if not export["mesh"]:
        _report_egress_filter(plan, Field(None, "mesh (not in the input)"))
    for task in export[TASK].values():
        _add_ecs_task_note(plan, task)
    for text in (
        "App Mesh has no intentions. The plan allows the calls that backends and gateway routes name.",
        traffic.OTHER_DEFAULTS,
        "A request that matches no route gets 503, not 404.",
    ):
        plan.note(Level.CHANGED, "", text)
    return finalize_plan(plan)


class _MeshTranslator:
    def __init__(self, plan: Plan, export: Export, options: Options) -> None:
        self._plan = plan
        self._export = export
        self._options = options
        self._retries = routes.DEFAULT_RETRIES if options.has_default_retries else {}
        self._nodes = {
            name: nodes.parse_listeners(self._service_name(name), node)
            for name, node in export["virtualNode"].items()
        }
        self._routes = routes.routes_by_parent(plan, export["route"])
        self._fronts: dict[str, list[Listener]] = {}  # the listeners of each virtual service
        self._behind: dict[str, set[str]] = defaultdict(set)  # the services that each listener routes to
        self._callers: dict[str, set[str]] = defaultdict(set)
        self._used: set[str] = set()
        addresses = (str(FIRST_ADDRESS + offset) for offset in range(2**23))
        free = (address for address in addresses if address not in RESOLVER_ADDRESSES)
        self._addresses = dict(zip(export["virtualService"], free, strict=False))

    def translate(self) -> None:
        plan = self._plan
        export = self._export
        for name, resource in export["virtualService"].items():
            self._add_virtual_service(name, resource)
        for name, resource in export["virtualNode"].items():
            self._add_virtual_node(name, resource)
        self._add_gateways()
        for listener, *others in filter(None, self._nodes.values()):
            for setting in (
                other.spec[key] for other in others for key in ("connectionPool", "outlierDetection")
            ):
                plan.drop(setting, "All ports of a service get the first listener's limits and ejection.")
            name = listener.service
            callers = self._callers[listener.service]
            settings = nodes.upstream_settings(plan, listener)
            traffic.add_upstream_overrides(plan, callers, name, settings, listener.spec)
            allowed = [{"Name": caller, "Action": "allow"} for caller in callers]
            plan.entry(INTENTIONS, name, listener.spec)["Sources"] = [*allowed, DENY_ALL]
        all_routes = (route.resource for group in self._routes.values() for route in group)
        for resource in (*export["virtualRouter"].values(), *all_routes):
            if resource.resource not in self._used:
                plan.drop(resource, "No virtual service in the input routes to it.")

    def _service_name(self, node: str) -> str:
        """Returns the Weft service name for a virtual node: its own name, or NAME-node if a gateway or an
        unrelated virtual service already has that name."""
        namesake = self._export["virtualService"].get(node)
        is_taken = namesake and namesake["spec"]["provider"]["virtualNode"]["virtualNodeName"].text() != node
        if not is_taken and node not in self._export["virtualGateway"]:
            return node
        name = f"{node}-node"
        while any(name in resources for resources in self._export.values()):
            name += "-node"
        origin = Field(node, f"virtualNode/{node}")
        self._plan.note_harmless(origin, f"The name is taken. The service is {name}.")
        return name

    def _add_virtual_service(self, name: str, resource: Field) -> None:
        provider = resource["spec"]["provider"]
        kind = "virtualNode" if provider["virtualNode"] else "virtualRouter"
        behind = provider[kind][f"{kind}Name"].text()
        backend = self._export[kind].get(behind)
        if not backend or not backend["spec"]["listeners"]:
            self._plan.drop(resource, "The input lacks its provider, or the provider has no listener.")
            return
        self._used.add(backend.resource)
        self._fronts[name] = nodes.parse_listeners(name, backend)
        for at, front in enumerate(self._fronts[name]):
            own_port = traffic.port_defaults(self._plan, name, front.selector, resource)
            own_port |= {"VirtualPort": front.port} | ({"Protocol": front.protocol} if at else {})
            if kind == "virtualNode":
                self._add_direct_route(front, self._nodes[behind][at].target, resource)
            else:
                self._plan.spend(len(self._routes.get(behind, ())), resource)
                own = [route for route in self._routes.get(behind, ()) if route.port in (0, front.port)]
                self._add_routes(front, own, resource)

    def _add_direct_route(self, front: Listener, target: Json, origin: Field) -> None:
        self._behind[front.service].add(target["Service"])
        if front.protocol == "tcp":
            traffic.route_tcp(self._plan, front.service, [(1, target)], origin, front.selector)
            return
        to = target | routes.timeouts_and_retries(front.spec["timeout"][front.protocol], None, self._retries)
        route = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": to}
        traffic.add_route(self._plan, front.service, front.selector, route, origin)

    def _add_routes(self, front: Listener, own: list[routes.Route], origin: Field) -> None:
        for route in own:
            self._used.add(route.resource.resource)
            weighted = route.spec["action"]["weightedTargets"]
            targets = [(target["weight"].integer(), self._target(target)) for target in weighted]
            self._behind[front.service].update(to["Service"] for _, to in targets)
            if route.protocol == "tcp":
                traffic.route_tcp(self._plan, front.service, targets, weighted, front.selector)
                return
            splitter = f"{front.service}.{route.resource.resource.rpartition('/')[2]}"
            to = traffic.destination(self._plan, splitter, targets, weighted)
            to |= routes.timeouts_and_retries(route.spec["timeout"], route.spec["retryPolicy"], self._retries)
            if "NumRetries" not in to:
                text = "Weft has no per-try timeout without retries. Lower RequestTimeout instead."
                self._plan.drop(route.spec["retryPolicy"]["perRetryTimeout"], text)
            to = prune_block(self._plan, RouteDestination, to, route.resource)
            added = {"Match": route.match or None, "Destination": to}
            traffic.add_route(self._plan, front.service, front.selector, added, origin)
            self._plan.entry("service-router", front.service, route.resource)

    def _target(self, target: Field) -> Json:
        name = target["virtualNode"].required()
        return self._target_for_port(self._nodes.get(name, []), name, target)

    def _target_for_port(self, listeners: list[Listener], name: str, target: Field) -> Json:
        port = target["port"].integer()
        self._plan.spend(len(listeners), target)
        if found := next((listener.target for listener in listeners if port in (0, listener.port)), None):
            return found
        if listeners:
            text = f"{name} has no listener on port {port}. These calls fail."
            self._plan.note(Level.DROPPED, target, text)
            return {"Service": traffic.NO_ROUTE}
        text = f"The input lacks {name}. These calls fail until you define the service and its intentions."
        self._plan.note(Level.DROPPED, target, text)
        return {"Service": name}

    def _add_virtual_node(self, name: str, node: Field) -> None:
        plan = self._plan
        listeners = self._nodes[name]
        caller = listeners[0].service if listeners else self._service_name(name)
        nodes.translate_proxy_settings(plan, node["spec"])
        backends = {
            backend["virtualService"]["virtualServiceName"].required(): backend
            for backend in node["spec"]["backends"]
        }
        upstreams = [
            upstream
            for host, origin in backends.items()
            for upstream in self._upstreams(caller, host, origin)
        ]
        proxy: Json = {"Upstreams": upstreams}
        if any("LocalBindPort" not in upstream for upstream in upstreams):
            proxy["Mode"] = "transparent"
        ports = [{"Name": listener.name, "Port": listener.port} for listener in listeners]
        where: Json = {"Ports": ports} if ports[1:] else {"Port": listeners[0].port if listeners else 0}
        meta = nodes.translate_discovery(plan, node)
        definition = compact({"Name": caller, **where, "Meta": meta})
        checks = []
        for listener in listeners:
            nodes.add_service_defaults(plan, listener)
            if check := nodes.translate_health_check(listener):
                checks.append(check)
            if "H2PING" in check:
                plan.drop(listener.spec["healthCheck"]["path"], "The check sends an HTTP/2 PING instead.")
        if checks:
            definition |= {"Checks": checks} if checks[1:] else {"Check": checks[0]}
        connect = {"SidecarService": compact({"Proxy": proxy})}
        add_definition(plan, caller, definition | {"Connect": connect}, node)

    def _upstreams(self, caller: str, host: str, origin: Field) -> list[Json]:
        fronts = self._fronts.get(host, [])
        if not fronts:
            self._plan.drop(origin, f"The input does not say where {host} leads.")
            return []
        self._record_caller(caller, host, origin)
        if self._options.is_transparent:
            self._plan.aliases[host] = host
            return [{"DestinationName": host}]
        address = self._addresses[host]
        text = (
            f"Add `{address} {host}` to /etc/hosts. No program may listen on that port of all addresses. "
            "Two callers of this host need separate network namespaces."
        )
        self._plan.note(Level.TODO, origin, text)
        return [
            {"DestinationName": host, "LocalBindAddress": address, "LocalBindPort": front.port}
            | compact({"DestinationPort": front.selector})
            for front in fronts
        ]

    def _record_caller(self, caller: str, front: str, origin: Field) -> None:
        self._plan.spend(OUTPUT_STEPS + len(self._behind[front]), origin)
        for service in self._behind[front]:
            self._callers[service].add(caller)

    def _add_gateways(self) -> None:
        for name, resource in self._export["virtualGateway"].items():
            gateways.translate_gateway(self._plan, name, resource)
        for parent, own in routes.routes_by_parent(self._plan, self._export["gatewayRoute"]).items():
            for route in own:
                if parent not in self._export["virtualGateway"]:
                    self._plan.drop(route.resource, "The input lacks its virtual gateway.")
                    continue
                opened = self._plan.items.get(Key("api-gateway", parent), {}).get("Listeners", ())
                self._plan.spend(len(opened), route.resource)
                if not any(route.port in (0, listener["Port"]) for listener in opened):
                    self._plan.drop(route.resource, "Its gateway has no matching listener in the plan.")
                    continue
                target = route.spec["action"]["target"]
                host = target["virtualService"]["virtualServiceName"].required()
                to = self._target_for_port(self._fronts.get(host, []), host, target)
                gateways.translate_gateway_route(self._plan, parent, route, to)
                self._record_caller(parent, to["Service"], target)


def _report_egress_filter(plan: Plan, rule: Field) -> None:
    if rule["type"].choice("DROP_ALL", "ALLOW_ALL") == "DROP_ALL":
        text = (
            "DROP_ALL, the default, blocks hosts outside the mesh. Weft does not. Block them in a firewall, "
            "and list the exceptions in an egress entry."
        )
        plan.note(Level.WIDER, rule, text)


def _add_ecs_task_note(plan: Plan, task: Field) -> None:
    for variable in (
        variable
        for container in task["containerDefinitions"]
        for variable in _known_items(container, "environment")
    ):
        if placeholders_in(variable.value) or variable["name"].value not in _NODE_VARIABLES:
            continue
        name = str(variable["value"].value).rpartition("/")[2]
        node = "its virtual node" if "\0" in name else name
        text = f"Replace the Envoy container and proxyConfiguration with Weft's proxy for {node}."
        plan.note(Level.TODO, task, text)


def _known_items(parent: Field, key: str) -> list[Field]:
    return [] if placeholders_in(parent.value) or placeholders_in(parent[key].value) else list(parent[key])
