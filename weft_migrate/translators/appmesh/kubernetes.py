"""Brings manifests of App Mesh's controller for Kubernetes into the shape of the AWS API."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from weft.answers import Json

from ..plan import Level, Plan
from ..source import Field

GROUP = "appmesh.k8s.aws"
VERSION = "v1beta2"
_KINDS = ("mesh", "virtualNode", "virtualService", "virtualRouter", "virtualGateway", "gatewayRoute")
_MEMBERSHIP = ("awsName", "meshRef", "meshOwner", "virtualGatewayRef", "backendGroups", "routes")
_SELECTORS = ("podSelector", "namespaceSelector", "gatewayRouteSelector")


class Manifests:
    """Collects manifests and converts them to API resources. Each method may raise UsageError."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._resources: list[tuple[str, Field]] = []
        self._kinds: dict[str, dict[tuple[str, str], Field]] = defaultdict(dict)  # by namespace and name

    def add(self, top: Field) -> None:
        """Adds a manifest. Ignores workloads and Services, since virtual nodes hold the same facts."""
        kind = top["kind"].required()
        (group, _, version) = top["apiVersion"].text().rpartition("/")
        if kind.endswith("List"):
            if top["metadata"]["continue"]:
                top.fail("is one page of a list; export all pages with `kubectl get -o yaml`")
            for manifest in top["items"]:
                self.add(manifest)
        elif group == GROUP and version != VERSION:
            top.fail(f"only {GROUP}/{VERSION} is supported; export with `aws appmesh describe-*`")
        elif group == GROUP or kind == "Namespace":
            resource = Field(top.value, f"{kind}/{top['metadata']['name'].required()}", top.file)
            resource.budget = self._plan.budget
            kind = kind[:1].lower() + kind[1:]
            self._resources.append((kind, resource))
            self._kinds[kind][_namespace(resource), resource["metadata"]["name"].text()] = resource
        elif kind == "NetworkPolicy":
            name = f"{kind}/{top['metadata']['name'].text()}"
            self._plan.note(Level.WIDER, name, "Weft has no counterpart. Use intentions or a firewall.")

    def resources(self) -> Iterator[tuple[str, str, Json]]:
        """The file, the kind and the body of each resource."""
        for kind, resource in self._resources:
            if kind not in _KINDS:
                if kind not in ("namespace", "backendGroup"):
                    self._plan.note(Level.DROPPED, resource, "App Mesh has no such kind.")
                continue
            spec = resource["spec"]
            name = _aws_name(kind, resource)
            head = {"meshName": name if kind == "mesh" else self._mesh_name(resource), f"{kind}Name": name}
            body = self._convert_spec(spec, _namespace(resource), (*_MEMBERSHIP, *_SELECTORS))
            if "meshServiceDiscovery" in body:
                body["serviceDiscovery"] = body.pop("meshServiceDiscovery")
            services = self._backend_group_services(resource)
            if grouped := [{"virtualService": {"virtualServiceName": service}} for service in services]:
                backends = Field(body, resource.resource)["backends"]
                body["backends"] = [*(backend.value for backend in backends), *grouped]
            if kind == "gatewayRoute":
                head["virtualGatewayName"] = self._gateway_name(resource)
            if kind == "virtualNode" and spec["listeners"] and spec["podSelector"].value is None:
                text = "It selects no pods. Give its host a sidecar, or link it to an egress gateway."
                self._plan.note(Level.DROPPED, f"{kind}/{name}", text)
            yield resource.file, kind, head | {"spec": body}
            for route_spec in spec["routes"]:
                route = {
                    "routeName": route_spec["name"].required(),
                    "spec": self._convert_spec(route_spec, _namespace(resource), ("name",)),
                }
                yield resource.file, "route", head | route

    def _convert_spec(self, spec: Field, namespace: str, without: tuple[str, ...] = ()) -> Json:
        body: Json = {}
        for key, member in spec.pairs():
            kind = key[:-3]
            if key in without:
                continue
            if kind in _KINDS and key.endswith(("Ref", "ARN")):
                name = (
                    self._resolve_reference(kind, member, namespace)
                    if key.endswith("Ref")
                    else member.text().rpartition("/")[2]
                )
                is_target = spec.path.rpartition("[")[0].endswith("weightedTargets") and spec.path.endswith(
                    "]"
                )
                body[kind if is_target else f"{kind}Name"] = name
            else:
                body[key] = self._convert_value(member, namespace)
        return body

    def _convert_value(self, field: Field, namespace: str) -> Any:
        if isinstance(field.value, list):
            return [self._convert_value(item, namespace) for item in field]
        return self._convert_spec(field, namespace) if isinstance(field.value, dict) else field.value

    def _resolve_reference(self, kind: str, reference: Field, namespace: str) -> str:
        name = reference["name"].required()
        namespace = reference["namespace"].text(namespace)
        resource = self._kinds[kind].get((namespace, name))
        return _aws_name(kind, resource) if resource else _default_name(kind, name, namespace)

    def _resources_of_kind(self, kind: str, about: Field) -> list[Field]:
        self._plan.spend(len(self._kinds[kind]), about)
        return list(self._kinds[kind].values())

    def _backend_group_services(self, node: Field) -> Iterator[str]:
        """Yields the virtual services of a node's backend groups. The group `*` is a whole namespace."""
        for reference in node["spec"]["backendGroups"]:
            name = reference["name"].required()
            namespace = reference["namespace"].text(_namespace(node))
            if name == "*":
                candidates = self._resources_of_kind("virtualService", node)
                services = (candidate for candidate in candidates if _namespace(candidate) == namespace)
                yield from (_aws_name("virtualService", service) for service in services)
            elif group := self._kinds["backendGroup"].get((namespace, name)):
                members = group["spec"]["virtualservices"]
                yield from (
                    self._resolve_reference("virtualService", member, namespace) for member in members
                )
            else:
                text = f"The input lacks the backend group {name}. These calls fail."
                self._plan.note(Level.DROPPED, f"virtualNode/{_aws_name('virtualNode', node)}", text)

    def _mesh_name(self, resource: Field) -> str:
        if reference := resource["spec"]["meshRef"]:
            return self._resolve_reference("mesh", reference, "default")
        meshes = self._resources_of_kind("mesh", resource)
        return _aws_name("mesh", self._find_owner("mesh", meshes, resource)) if meshes else ""

    def _gateway_name(self, route: Field) -> str:
        if reference := route["spec"]["virtualGatewayRef"]:
            return self._resolve_reference("virtualGateway", reference, _namespace(route))
        labels = route["metadata"]["labels"].text_map()
        candidates = self._resources_of_kind("virtualGateway", route)
        gateways = [
            candidate
            for candidate in candidates
            if _matches_selector(candidate["spec"]["gatewayRouteSelector"], labels)
        ]
        if gateways:
            return _aws_name("virtualGateway", self._find_owner("virtualGateway", gateways, route))
        return "unknown"

    def _find_owner(self, kind: str, owners: list[Field], resource: Field) -> Field:
        name = _namespace(resource)
        if namespace := self._kinds["namespace"].get(("default", name)):
            labels = namespace["metadata"]["labels"].text_map() | {"kubernetes.io/metadata.name": name}
            owners = [
                owner for owner in owners if _matches_selector(owner["spec"]["namespaceSelector"], labels)
            ]
        if len(owners) != 1:
            resource.fail(
                f"must match exactly one {kind}; add its Namespace with the labels, or spec.{kind}Ref"
            )
        return owners[0]


def _namespace(resource: Field) -> str:
    is_global = resource["kind"].text() in ("Mesh", "Namespace")
    return "default" if is_global else resource["metadata"]["namespace"].text("default")


def _aws_name(kind: str, resource: Field) -> str:
    name = resource["metadata"]["name"].required()
    return resource["spec"]["awsName"].text(_default_name(kind, name, _namespace(resource)))


def _default_name(kind: str, name: str, namespace: str) -> str:
    return name if kind == "mesh" else f"{name}{'.' if kind == 'virtualService' else '_'}{namespace}"


def _matches_selector(selector: Field, labels: dict[str, str]) -> bool:
    for expression in selector["matchExpressions"]:
        operator = expression["operator"].choice("In", "NotIn", "Exists", "DoesNotExist")
        value = labels.get(expression["key"].text())
        holds = value in expression["values"].texts() if operator.endswith("In") else value is not None
        if holds == ("Not" in operator):
            return False
    return selector["matchLabels"].text_map().items() <= labels.items()
