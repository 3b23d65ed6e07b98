"""Sorts Kubernetes documents by kind, and finds the services and workloads in them."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import compress
from typing import NamedTuple

from weft.answers import Json
from weft.kernel.errors import UsageError
from weft.protocol.ports import PORTS_MAX, is_port_name

from .. import traffic
from ..documents import Document
from ..plan import Level, Plan
from ..source import Field, add_unique

_POD_OWNERS = ("Deployment", "StatefulSet", "DaemonSet", "Rollout")
_PROTOCOLS = {"http": "http", "http2": "http2", "kubernetes.io/h2c": "http2", "grpc": "grpc"}
_OPAQUE = ("tcp", "tls", "https", "mongo", "mysql", "redis")
_INJECT = "sidecar.istio.io/inject"
_DOMAIN = ".svc.cluster.local"
NO_SIDECAR = (
    "It has no sidecar in Istio. It gets one, so routes and policies now apply to it. "
    "The plan treats it as a caller without a principal, unless --identity names its service."
)
_ENTER = "Only sidecars reach the service. Publish it with an ingress gateway."
_SERVICE_LOSSES = {
    "type": _ENTER,
    "externalIPs": _ENTER,
    "externalName": "The name leads nowhere. Register the host as an external service of an egress gateway.",
    "sessionAffinity": "Calls go to any instance. Hash on SourceIP in the resolver's LoadBalancer.",
    "internalTrafficPolicy": "Calls go to instances on all machines. See PrioritizeByLocality.",
}
_ENTRY_LOSSES = {
    "addresses": "Calls to these addresses bypass the mesh. Call the host name, which has a virtual address.",
    "exportTo": "Callers of all namespaces find the service. Limit them with intentions.",
}
ONLY_TCP = "Weft carries only TCP, so calls to this port fail."
UNKNOWN_HOST = "No Service or ServiceEntry in the input has this host. Calls fail until you register it."
PARTIAL_NAME = "Istio does not expand a host with a dot, so this matches no Service. Write the full name."


@dataclass(frozen=True, slots=True)
class Options:
    namespace: str = "default"  # services in it keep their names; others become NAME.NAMESPACE
    root_namespace: str = "istio-system"
    trust_domain: str = "cluster.local"
    identities: Sequence[tuple[str, str]] = ()  # pairs of `<namespace>/<service account>` and service name
    faults_until: str = ""


class Workload(NamedTuple):
    name: str
    namespace: str
    labels: dict[str, str]
    account: str
    ports: dict[str, int]  # by name
    address: str
    resource: Field
    is_machine: bool = False  # a VM, whose `ports` are keyed by the service's port names
    has_principal: bool = True  # the workload has an Istio proxy


@dataclass
class Service:
    name: str
    namespace: str
    origin: Field
    port: int = 0
    target_port: str = ""  # a number, or the name of a workload's port
    workloads: list[Workload] = field(default_factory=list)
    port_name: str = ""
    is_declared: bool = False  # a Service or a ServiceEntry declares it
    is_outside: bool = False  # it is reached through an egress gateway
    has_retry_limit: bool = False
    protocol: str = ""
    others: list[Service] = field(default_factory=list)  # the same service at each of its further ports

    @property
    def weft_port(self) -> str:
        """The port's name in Weft, for a service with several ports: its own if valid, else `port-NUMBER`."""
        return self.port_name if is_port_name(self.port_name) else f"port-{self.port}"

    def ports_of(self, workload: Workload) -> Json:
        if not self.others:
            return {"Port": self.port_of(workload)}
        having = (other for other in self.others if other.is_served_by(workload))
        return {
            "Ports": [
                {"Name": service.weft_port, "Port": service.port_of(workload)} for service in (self, *having)
            ]
        }

    def is_served_by(self, workload: Workload) -> bool:
        return (
            workload.is_machine or self.target_port.isdecimal() or self.target_port in ("", *workload.ports)
        )

    def port_of(self, workload: Workload) -> int:
        if workload.is_machine and self.port_name in workload.ports:
            return workload.ports[self.port_name]
        is_number = self.target_port.isdecimal() and len(self.target_port) <= 5
        return int(self.target_port) if is_number else workload.ports.get(self.target_port, self.port)


class Inventory:
    def __init__(self, plan: Plan, documents: Sequence[Document], options: Options) -> None:
        """Indexes the documents' resources, workloads and services. Raises UsageError."""
        self.plan = plan
        self.options = options
        self.services: dict[str, Service] = {}
        self.hosts: dict[str, str] = {}  # a full host name -> its service
        self.used_routes: set[Field] = set()
        self.gateways: dict[str, str] = {}  # an Istio Gateway's name -> the Weft api-gateway that replaces it
        self._kinds: dict[str, dict[str, Field]] = defaultdict(dict)
        self._read_kinds: set[str] = set()
        tops = [top for file, value, _ in documents for top in self._flatten_lists(Field(value, "", file))]
        if not any("istio.io/" in top["apiVersion"].text() for top in tops):
            raise UsageError("the input has no Istio resource; pass the output of `kubectl get -o yaml`")
        for top in tops:
            self._add(top)
        self.workloads = list(self._workloads())
        self._workload_index = LabelIndex((workload, workload.labels) for workload in self.workloads)
        self._find_services()
        labelled = (
            (name, workload.labels)
            for name, service in self.services.items()
            for workload in service.workloads
        )
        self._service_index = LabelIndex(labelled)

    def match_labels(
        self, labels: Mapping[str, str], workloads: Sequence[Workload], about: Field
    ) -> list[bool]:
        self.plan.spend((1 + len(workloads)) * (1 + len(labels)), about)
        return [labels.items() <= workload.labels.items() for workload in workloads]

    def selected_workloads(self, labels: Mapping[str, str], about: Field) -> list[Workload]:
        candidates = self._workload_index.candidates(labels)
        return list(compress(candidates, self.match_labels(labels, candidates, about)))

    def candidate_services(self, labels: Mapping[str, str], name: str) -> list[Service]:
        """The services that may have a workload with these labels, and the service with this name."""
        names = dict.fromkeys((*self._service_index.candidates(labels), name))
        return [self.services[service_name] for service_name in names if service_name in self.services]

    def of_kind(self, kind: str) -> list[Field]:
        self._read_kinds.add(kind)
        return [self.plan.track(resource) for _, resource in sorted(self._kinds[kind].items())]

    def other_kinds(self) -> list[str]:
        return sorted(self._kinds.keys() - self._read_kinds)

    def namespace(self, resource: Field) -> str:
        return resource["metadata"]["namespace"].text(self.options.namespace)

    def name(self, resource: Field) -> str:
        return self.qualified_name(resource["metadata"]["name"].required(), self.namespace(resource))

    def qualified_name(self, name: str, namespace: str) -> str:
        return name if namespace == self.options.namespace else f"{name}.{namespace}"

    def service(self, host: str, resource: Field) -> Service:
        name = host
        namespace = self.namespace(resource)
        if host.endswith(_DOMAIN) or "." not in host:
            short, _, own = host.removesuffix(_DOMAIN).partition(".")
            namespace = own or namespace
            name = self.qualified_name(short, namespace)
            host = f"{short}.{namespace}{_DOMAIN}"
            self.hosts[host] = name
        return self.services.setdefault(name, Service(name, namespace, resource))

    def is_partial_name(self, host: str) -> bool:
        """Whether the host is like `reviews.default`, which a pod's resolver completes but Istio does not."""
        return host not in self.hosts and host.removesuffix(".svc") + _DOMAIN in self.hosts

    def add_aliases(self) -> None:
        """Adds aliases for Kubernetes's DNS names. Short names get one only if there is one namespace."""
        plan = self.plan
        plain = {workload.namespace: dict[str, str]() for workload in self.workloads}
        for host, name in self.hosts.items():
            plan.aliases[host] = name
            if host.endswith(_DOMAIN):
                half = host.removesuffix(_DOMAIN)
                for alias in (half, f"{half}.svc"):
                    plan.aliases.setdefault(alias, name)
                short, _, namespace = half.rpartition(".")
                plain.setdefault(namespace, {})[short] = name
        if len(plain) == 1:
            plan.aliases.update(*plain.values())
        elif plain:
            text = (
                "A plain host name means the service of the caller's namespace, so it has no alias. "
                f"Give each caller the search domain NAMESPACE{_DOMAIN} (`weft redirect names --search`)."
            )
            plan.note(Level.TODO, "", text)

    def _flatten_lists(self, top: Field) -> Iterator[Field]:
        if isinstance(top.value, list):
            yield from (resource for item in top for resource in self._flatten_lists(item))
        elif not isinstance(top.value, dict) or not (top["kind"] or top["apiVersion"] or top["spec"]):
            self.plan.note(Level.DROPPED, top.file, "A document in this file is not a Kubernetes resource.")
        elif top["kind"].required().endswith("List"):
            if top["metadata"]["continue"]:
                top.fail("is one page of a list; export all pages with `kubectl get -o yaml`")
            yield from (resource for item in top["items"] for resource in self._flatten_lists(item))
        else:
            yield top

    def _add(self, top: Field) -> None:
        kind = top["kind"].text()
        group = top["apiVersion"].required().rpartition("/")[0]
        if kind in ("Gateway", "Service") and group not in ("", "networking.istio.io"):
            kind = f"{kind}.{group}"
        resource = Field(top.value, f"{kind}/{self.name(top)}", top.file)
        resource.skip("apiVersion", "kind", "metadata", "status")
        add_unique(self._kinds[kind], self.name(top), resource)

    def _workloads(self) -> Iterator[Workload]:
        spaces = {space["metadata"]["name"].text(): space for space in self.of_kind("Namespace")}
        for space in spaces.values():
            space.consume()  # mark as read: only a Namespace's sidecar injection labels matter
        for resource in (resource for kind in (*_POD_OWNERS, "Pod") for resource in self.of_kind(kind)):
            pod = resource["spec"]["template"] or resource
            ports = {
                port["name"].text(): port["containerPort"].integer()
                for container in pod["spec"]["containers"]
                for port in container["ports"]
            }
            account = pod["spec"]["serviceAccountName"] or pod["spec"]["serviceAccount"]
            text = "Weft takes labels, ports and the service account. Run the program, and add its checks."
            self.plan.drop(resource["spec"], text, Level.TODO)
            workload = self._workload(resource, pod["metadata"]["labels"].text_map(), account, ports)
            if not _has_proxy(pod, spaces.get(workload.namespace)):
                self.plan.note(Level.CHANGED, resource, NO_SIDECAR)
                workload = workload._replace(has_principal=False)
            yield workload
        for resource in (*self.of_kind("WorkloadEntry"), *self.of_kind("WorkloadGroup")):
            yield self.vm_workload(resource, resource["spec"]["template"] or resource["spec"])
            self.plan.drop(resource["spec"]["probe"], "Add a Check to the service definition.")

    def vm_workload(self, resource: Field, entry: Field) -> Workload:
        places = resource["metadata"], resource["spec"]["metadata"], entry
        labels = {key: value for place in places for key, value in place["labels"].text_map().items()}
        ports = {name: port.integer() for name, port in entry["ports"].pairs()}
        workload = self._workload(resource, labels, entry["serviceAccount"], ports)
        return workload._replace(address=entry["address"].text(), is_machine=True)

    def _workload(
        self, resource: Field, labels: dict[str, str], account: Field, ports: dict[str, int]
    ) -> Workload:
        name = self.name(resource)
        namespace = self.namespace(resource)
        return Workload(name, namespace, labels, account.text("default"), ports, "", resource)

    def _find_services(self) -> None:
        for resource in self.of_kind("Service"):
            spec = resource["spec"]
            spec.skip("clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy")
            if spec["clusterIP"].value == "None":
                text = "The name gets one virtual address. To call single pods, set DialedDirectly."
                self.plan.drop(spec["clusterIP"], text)
            for key, usual in (
                ("type", "ClusterIP"),
                ("sessionAffinity", "None"),
                ("internalTrafficPolicy", "Cluster"),
            ):
                if spec[key].value == usual:
                    spec.skip(key)
            for key, text in _SERVICE_LOSSES.items():
                for unread in spec[key].unread_fields():
                    self.plan.drop(unread, _SERVICE_LOSSES["externalName"] if spec["externalName"] else text)
            service = self.service(resource["metadata"]["name"].text(), resource)
            self._declare_service(service, spec, spec["selector"])
        for resource in filter(is_mesh_internal, self.of_kind("ServiceEntry")):
            spec = resource["spec"]
            spec.skip("resolution")
            if spec["exportTo"].texts() != ["*"]:
                self.plan.drop(spec["exportTo"], _ENTRY_LOSSES["exportTo"])
            self.plan.drop(spec["addresses"], _ENTRY_LOSSES["addresses"])
            inline = [self.vm_workload(resource, endpoint) for endpoint in spec["endpoints"]]
            for host in spec["hosts"].texts():
                service = self.service(host, resource)
                self.hosts[host if "." in host else f"{host}.{service.namespace}{_DOMAIN}"] = service.name
                numbered = [
                    workload._replace(name=f"{workload.name}-{n}") for n, workload in enumerate(inline, 1)
                ]
                self._add_workloads(service, numbered)
                self._declare_service(service, spec, spec["workloadSelector"]["labels"])
        served = {workload.resource for service in self.services.values() for workload in service.workloads}
        for workload in self.workloads:
            if workload.resource not in served:
                name = workload.labels.get("app", workload.resource["metadata"]["name"].text())
                # Pick another name if this one belongs to a Service that selects other pods.
                while self.service(name, workload.resource).is_declared:
                    name += "-unselected"
                self.service(name, workload.resource).workloads.append(workload)

    def _add_workloads(self, service: Service, workloads: list[Workload]) -> None:
        for workload in workloads:
            self.plan.spend_on([workload.name, workload.labels], workload.resource)
        service.workloads += workloads

    def _declare_service(self, service: Service, spec: Field, selector: Field) -> None:
        service.is_declared = True
        if labels := selector.text_map():
            selected = self.selected_workloads(labels, spec)
            self._add_workloads(
                service, [workload for workload in selected if workload.namespace == service.namespace]
            )
        if not service.workloads:
            text = f"The input has no workload of {service.name}. Calls fail until you register instances."
            self.plan.note(Level.DROPPED, spec, text)
        for port in spec["ports"]:
            if port["protocol"].text().upper() in ("UDP", "SCTP"):
                self.plan.drop(port, ONLY_TCP)
            elif len(service.others) + 1 >= PORTS_MAX:
                self.plan.drop(port, f"A service has at most {PORTS_MAX} ports, so calls to this one fail.")
            else:
                self._add_port(service, port)

    def _add_port(self, first: Service, port: Field) -> None:
        self.plan.drop(port["nodePort"], _ENTER)
        service = Service(first.name, first.namespace, first.origin) if first.port else first
        service.port = (port["number"] or port["port"]).integer()
        name = service.port_name = port["name"].text()
        service.target_port = port["targetPort"].text(name if port["number"] else "")
        word = (port["protocol"] if port["number"] else port["appProtocol"]).text(name).lower()
        service.protocol = to_protocol(word)
        if service is not first:
            self.plan.spend(len(first.workloads) * PORTS_MAX, port)
            for other in (first, *first.others):
                is_twice = service.port == other.port or service.weft_port == other.weft_port
                if is_twice or any(
                    service.port_of(workload) == other.port_of(workload) for workload in first.workloads
                ):
                    self.plan.drop(port, f"Port {other.port} leads to the same port. Call that one.")
                    return
            first.others.append(service)
            # Only the first port keeps its protocol, so that sidecars detect those that the input omits.
            if protocol := self.plan.entry("service-defaults", first.name, port).pop("Protocol", ""):
                traffic.port_defaults(self.plan, first.name, first.weft_port, port)["Protocol"] = protocol
        elif not port["number"] and service.target_port and not service.target_port.isdecimal():
            self._drop_pods_without_port(service, port["targetPort"])
        port_name = "" if service is first else service.weft_port
        own = traffic.port_defaults(self.plan, first.name, port_name, port)
        own |= {"VirtualPort": service.port} | ({"Protocol": service.protocol} if service.protocol else {})

    def _drop_pods_without_port(self, service: Service, target_port: Field) -> None:
        """Drops the pods that lack the named target port, because Kubernetes sends them no calls."""
        before = service.workloads
        service.workloads = [
            workload for workload in before if workload.is_machine or service.target_port in workload.ports
        ]
        if before and not service.workloads:
            self.plan.note(Level.DROPPED, target_port, "No workload in the input has this port. Calls fail.")


def _has_proxy(pod: Field, namespace: Field | None) -> bool:
    """Whether Istio gives the pod a proxy. Assumes injection is on if the input lacks the Namespace."""
    spec = pod["spec"]
    own = pod["metadata"]["labels"].text_map()
    names = (container["name"].text() for key in ("containers", "initContainers") for container in spec[key])
    if "istio-proxy" in names:
        return True
    shared = (
        {"istio-injection": "enabled"} if namespace is None else namespace["metadata"]["labels"].text_map()
    )
    if spec["hostNetwork"].flag():
        return False
    if (shared | own).get("istio.io/dataplane-mode") == "ambient":
        return True
    wish = own.get(_INJECT, pod["metadata"]["annotations"][_INJECT].text())
    if wish.lower() not in ("", "true", "y", "yes", "on") or shared.get("istio-injection") == "disabled":
        return False
    return shared.get("istio-injection") == "enabled" or "istio.io/rev" in shared | own or _INJECT in own


def to_protocol(word: str) -> str:
    """Maps a port's lower-case name or protocol to Weft's protocol. "" lets sidecars detect it."""
    word = "http" if word.startswith("grpc-web") else word.partition("-")[0]
    return "tcp" if word in _OPAQUE else _PROTOCOLS.get(word, "")


def is_mesh_internal(service_entry: Field) -> bool:
    return service_entry["spec"]["location"].choice("MESH_EXTERNAL", "MESH_INTERNAL") == "MESH_INTERNAL"


class LabelIndex[T]:
    """An index that finds the candidates for a label selector."""

    def __init__(self, labelled: Iterable[tuple[T, Mapping[str, str]]]) -> None:
        self._all: list[T] = []
        self._by_label: dict[tuple[str, str], list[T]] = defaultdict(list)
        for item, labels in labelled:
            self._all.append(item)
            for label in labels.items():
                self._by_label[label].append(item)

    def candidates(self, selector: Mapping[str, str]) -> Sequence[T]:
        """Returns the items that may match `selector`: those that carry its rarest label, in input order."""
        return min((self._by_label.get(label, []) for label in selector.items()), key=len, default=self._all)
