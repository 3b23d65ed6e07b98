"""Rows of the access control list as Consul's JSON."""

import base64
import hashlib
from typing import Any

import orjson

from weft.kernel.durations import format_duration
from weft.kernel.timestamps import rfc3339_ms

from ...acl.templates import TEMPLATES, Template
from ...catalog.rows import Indexes
from ...catalog.state import State
from ...catalog.tables.acl_auth_methods import AuthMethod
from ...catalog.tables.acl_binding_rules import BindingRule
from ...catalog.tables.acl_policies import Policy, get_policy
from ...catalog.tables.acl_roles import Grants, Role, get_role
from ...catalog.tables.acl_tokens import Token
from ...catalog.tables.shared_roles import exported_to, shareable_roles
from ..http.views import Json


def render_token(row: Token, state: State, secret: str) -> Json:
    """Returns a token as JSON. `secret` is its SecretID, or the placeholder HIDDEN."""
    shown: Json = {
        "AccessorID": row.accessor_id,
        "SecretID": secret,
        "Description": row.description,
        **_render_grants(row.grants, state),
        "Local": row.local,
    }
    if row.auth_method:
        shown["AuthMethod"] = row.auth_method
    if login := row.login:
        shown["Login"] = {
            "Issuer": login.issuer,
            "Subject": login.subject,
            **({"Name": row.login_name} if row.login_name else {}),
            "BindingRules": list(login.binding_rules),
        }
    if row.expires_ms:
        shown["ExpirationTime"] = rfc3339_ms(row.expires_ms, row.expires_zone_s)
    content = {key: value for key, value in shown.items() if key != "SecretID"}
    shown |= _render_shared_with(state, shareable_roles(row))
    shown |= {"CreateTime": rfc3339_ms(row.created_ms), "Hash": _hash(content)}
    return shown | _render_indexes(row.indexes)


def render_expanded(row: Token, state: State) -> Json:
    roles = [role for it in row.grants.roles if (role := get_role(state, it))]
    ids = dict.fromkeys((*row.grants.policies, *(it for role in roles for it in role.grants.policies)))
    return {
        "ExpandedPolicies": [render_policy(linked) for it in ids if (linked := get_policy(state, it))],
        "ExpandedRoles": [render_role(role, state) for role in roles],
        "NamespaceDefaultPolicyIDs": None,
        "NamespaceDefaultRoleIDs": None,
        "AgentACLDefaultPolicy": "",
        "AgentACLDownPolicy": "",
        "ResolvedByAgent": "",
    }


def render_policy(row: Policy) -> Json:
    shown: Json = {"ID": row.id, "Name": row.name, "Description": row.description, "Rules": row.rules}
    return shown | _common_policy_fields(row)


def render_policy_stub(row: Policy) -> Json:
    return {"ID": row.id, "Name": row.name, "Description": row.description} | _common_policy_fields(row)


def _common_policy_fields(row: Policy) -> Json:
    content = {"Name": row.name, "Description": row.description, "Rules": row.rules}
    datacenters: Json = {"Datacenters": list(row.datacenters)} if row.datacenters else {}
    return datacenters | {"Hash": _hash(content | datacenters), **_render_indexes(row.indexes)}


def render_role(row: Role, state: State) -> Json:
    shown = {
        "ID": row.id,
        "Name": row.name,
        "Description": row.description,
        **_render_grants(row.grants, state),
    }
    del shown["Roles"]
    shown["Hash"] = _hash(shown)
    return shown | _render_shared_with(state, (row.id,)) | _render_indexes(row.indexes)


def _render_shared_with(state: State, role_ids: tuple[str, ...]) -> Json:
    return {"SharedWith": peers} if (peers := exported_to(state, role_ids)) else {}


def render_auth_method(row: AuthMethod) -> Json:
    shown: Json = {
        "Name": row.name,
        "Type": row.type,
        "DisplayName": row.display_name,
        "Description": row.description,
        "MaxTokenTTL": format_duration(row.max_token_ttl_ms / 1000) if row.max_token_ttl_ms else "0s",
        "TokenLocality": row.token_locality,
        "Config": orjson.loads(row.config_json or b"{}"),
    }
    return shown | _render_indexes(row.indexes)


def render_method_stub(row: AuthMethod) -> Json:
    shown = render_auth_method(row)
    del shown["Config"]
    return shown


def render_binding_rule(row: BindingRule) -> Json:
    shown: Json = {
        "ID": row.id,
        "Description": row.description,
        "AuthMethod": row.auth_method,
        "Selector": row.selector,
        "BindType": row.bind_type,
        "BindName": row.bind_name,
    }
    if row.bind_vars:
        shown["BindVars"] = dict(row.bind_vars)
    return shown | _render_indexes(row.indexes)


def render_template(row: Template) -> Json:
    schema = ""
    if row.takes_name:
        schema = orjson.dumps(
            {
                "type": "object",
                "properties": {"name": {"type": "string", "$ref": "#/definitions/min-length-one"}},
                "required": ["name"],
                "definitions": {"min-length-one": {"type": "string", "minLength": 1}},
            }
        ).decode()
    return {
        "TemplateName": row.name,
        "Schema": schema,
        "Template": row.text.replace("{name}", "{{.Name}}"),
        "Description": row.description,
    }


def render_templates() -> Json:
    return {name: render_template(row) for name, row in TEMPLATES.items()}


def _render_grants(row: Grants, state: State) -> Json:
    return {
        "Policies": [
            {"ID": linked.id, "Name": linked.name} for it in row.policies if (linked := get_policy(state, it))
        ],
        "Roles": [{"ID": role.id, "Name": role.name} for it in row.roles if (role := get_role(state, it))],
        "ServiceIdentities": [
            {"ServiceName": it.service_name, **_render_datacenters(it.datacenters)}
            for it in row.service_identities
        ],
        "NodeIdentities": [
            {"NodeName": it.node_name, "Datacenter": it.datacenter} for it in row.node_identities
        ],
        "TemplatedPolicies": [
            {
                "TemplateName": it.template_name,
                # Both spellings: Consul sends "name", and clients of Weft 0.1.0 read "Name".
                **({"TemplateVariables": {"name": it.name, "Name": it.name}} if it.name else {}),
                **_render_datacenters(it.datacenters),
            }
            for it in row.templated_policies
        ],
    }


def _render_datacenters(names: tuple[str, ...]) -> Json:
    return {"Datacenters": list(names)} if names else {}


def _render_indexes(indexes: Indexes) -> Json:
    return {"CreateIndex": indexes.create, "ModifyIndex": indexes.modify}


def _hash(content: Any) -> str:
    """Returns the `Hash` field. Clients only compare hashes, so the algorithm need not be Consul's."""
    return base64.b64encode(hashlib.blake2b(orjson.dumps(content), digest_size=32).digest()).decode()
