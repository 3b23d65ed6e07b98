"""Finds App Mesh resources in answers of the AWS API, CloudFormation, Terraform state and manifests."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from weft.formats.json_fields import canonical_key
from weft.kernel.errors import UsageError

from ..documents import Document
from ..plan import Level, Plan
from ..source import Field, add_unique, placeholders_in
from . import cloudformation
from .kubernetes import Manifests

KINDS = ("gatewayRoute", "route", "virtualNode", "virtualService", "virtualRouter", "virtualGateway", "mesh")
"""The resource kinds, children first. The name field tells the kind; children have their parent's too."""
TASK = "taskDefinition"
_PARENTS = {"route": "virtualRouterName", "gatewayRoute": "virtualGatewayName"}
_BY_TYPE = {canonical_key(kind): kind for kind in KINDS}
_LISTINGS = {"meshes" if kind == "mesh" else f"{kind}s": kind for kind in KINDS}
_BOOKKEEPING = ("metadata", "status", "clientToken", "meshOwner", "resourceOwner")
_TERRAFORM_OWN = ("id", "arn", "region", "created_date", "last_updated_date", "tags_all")
_TERRAFORM_LISTS = ("listener", "backend", "weighted_target", "header", "query_parameter")

Export = dict[str, dict[str, Field]]
"""Kind -> name -> resource. A route's name is `<parent>/<route>`."""


class _Resource(NamedTuple):
    file: str
    kind: str
    body: Any
    logical_id: str = ""
    is_listed: bool = False  # it comes from `list-*`, which gives only names


def read_export(plan: Plan, documents: Sequence[Document], overrides: Mapping[str, str], mesh: str) -> Export:
    """Collects the resources of one mesh from the input documents. Raises UsageError."""
    export: Export = {kind: {} for kind in (*KINDS, TASK)}
    meshes = set[str]()
    listed = []
    for item in _read_resources(plan, documents, overrides):
        head = Field(item.body, item.logical_id or item.kind, item.file)
        if mesh or not placeholders_in(head["meshName"].value):
            meshes.add(own := head["meshName"].text())
            if mesh and own not in ("", mesh):
                continue
        name = _resource_name(item, head)
        resource = Field(item.body, f"{item.kind}/{name}", item.file)
        if item.is_listed:
            listed.append((item.kind, name, resource))
        else:
            resource.skip("meshName", f"{item.kind}Name", _PARENTS.get(item.kind, ""), *_BOOKKEEPING)
            add_unique(export[item.kind], name, resource)
    names = ", ".join(sorted(meshes - {""}))
    if (mesh not in meshes and names) if mesh else len(meshes - {""}) > 1:
        raise UsageError(f"the input has these meshes: {names}; choose one with --mesh")
    if not any(export[kind] for kind in KINDS):
        raise UsageError(
            "the input has no App Mesh resource; pass output of `aws appmesh describe-*`, CloudFormation "
            "templates, Terraform state, or manifests of the controller for Kubernetes"
        )
    for kind, name, resource in listed:
        if name not in export[kind]:
            plan.drop(plan.track(resource), "The input lists it without its spec. Add the describe-* output.")
    for kind in KINDS:
        export[kind] = {name: plan.track(definition) for name, definition in sorted(export[kind].items())}
        for resource in export[kind].values():
            plan.drop(resource["tags"], "Weft has no resource tags. Entries and services have Meta.")
    return export


def _resource_name(item: _Resource, head: Field) -> str:
    if item.kind == TASK:
        return item.logical_id or head["family"].text(item.file)
    own = head[f"{item.kind}Name"]
    if item.kind == "mesh" and placeholders_in(own.value):
        return item.logical_id
    name = own.text(item.logical_id) or own.required()
    return f"{head[_PARENTS[item.kind]].required()}/{name}" if item.kind in _PARENTS else name


def _read_resources(
    plan: Plan, documents: Sequence[Document], overrides: Mapping[str, str]
) -> Iterator[_Resource]:
    templates = []
    parameters = {}
    manifests = Manifests(plan)
    for file, value, _ in documents:
        bodies = value if isinstance(value, list) else [value]
        for body in bodies:
            top = Field(body if isinstance(body, dict) else {}, "", file)
            if top["terraformVersion"]:
                yield from _read_terraform(top["values"]["rootModule"] or top)
            elif isinstance(template := top["TemplateBody"].value or body, dict) and "Resources" in template:
                templates.append(Document(file, template))
            elif top["apiVersion"] and top["kind"]:
                manifests.add(top)
            elif top["ParameterKey"]:
                parameters[top["ParameterKey"].text()] = top["ParameterValue"].text()
            elif items := list(_read_api_output(top)):
                yield from items
                if top["nextToken"]:
                    plan.note(Level.TODO, file, "This list has a next page. Check that the input has it too.")
            else:
                plan.note(Level.DROPPED, file, "A document in this file is not an App Mesh export.")
    yield from (_Resource(*resource) for resource in manifests.resources())
    values = parameters | dict(overrides)
    for file, logical_id, kind, body in cloudformation.resources(templates, values, plan.budget):
        if kind == cloudformation.STACK:
            plan.note(Level.TODO, f"stack/{logical_id}", "Check that the input has this nested template.")
        elif kind == cloudformation.TASK:
            yield _Resource(file, TASK, body, logical_id)
        elif api_kind := _BY_TYPE.get(canonical_key(kind.removeprefix(cloudformation.APP_MESH))):
            yield _Resource(file, api_kind, body, logical_id)
        else:
            raise UsageError(f"{file}: {logical_id}: App Mesh has no type {kind}")


def _read_api_output(top: Field) -> Iterator[_Resource]:
    """Reads the output of `describe-*` and `list-*`, and the input of `create-*`."""
    if top["spec"] and not top["apiVersion"]:
        kind = next((candidate for candidate in KINDS if top[f"{candidate}Name"]), "")
        if not kind or (kind == "mesh" and any(top["spec"][key] for key in ("listeners", "provider"))):
            top.fail('has a spec without a name; add the name beside it, as "virtualNodeName": "cart"')
        yield _Resource(top.file, kind, top.value)
    elif top["containerDefinitions"]:
        yield _Resource(top.file, TASK, top.value)
    yield from (_Resource(top.file, kind, top[kind].value) for kind in (*KINDS, TASK) if top[kind])
    for key, kind in _LISTINGS.items():
        yield from (_Resource(top.file, kind, entry.value, is_listed=not entry["spec"]) for entry in top[key])


def _read_terraform(module: Field) -> Iterator[_Resource]:
    """Reads a state file, or a module of `terraform show -json`."""
    for resource in module["resources"]:
        name = resource["type"].text()
        kind = name.startswith("aws_appmesh_") and _BY_TYPE.get(
            canonical_key(name.removeprefix("aws_appmesh_"))
        )
        if kind and resource["mode"].text() != "data":
            for values in filter(
                None, (resource["values"], *(instance["attributes"] for instance in resource["instances"]))
            ):
                body = {
                    key: attribute.value
                    for key, attribute in values.pairs()
                    if key not in (*_TERRAFORM_OWN, "name")
                }
                named = _to_api_shape(body) | {f"{kind}Name": values["name"].required()}
                yield _Resource(module.file, kind, named)
    for child in module["childModules"]:
        yield from _read_terraform(child)


def _to_api_shape(value: Any) -> Any:
    """Converts Terraform attributes to the AWS API's form: plural list names, no zeros for unset fields."""
    if isinstance(value, list):
        return [_to_api_shape(item) for item in value]
    if not isinstance(value, dict):
        return value
    body = {
        f"{key}s" if key in _TERRAFORM_LISTS else key: _to_api_shape(member)
        for key, member in value.items()
        if member
    }
    if isinstance(value.get("attributes"), dict):
        body["attributes"] = [{"key": key, "value": text} for key, text in value["attributes"].items()]
    return body
