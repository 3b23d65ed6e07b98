"""Rows of the access control list as Consul's JSON."""

import base64
import hashlib
from collections.abc import Mapping

import orjson

from weft.answers import acl as answers
from weft.answers import omit_empty
from weft.kernel.durations import format_duration
from weft.kernel.timestamps import rfc3339_ms

from ...acl.caller import Caller
from ...acl.runs import Runs
from ...acl.secrets import HIDDEN
from ...acl.templates import TEMPLATES, Template
from ...catalog.state import State
from ...catalog.tables.acl_auth_methods import AuthMethod
from ...catalog.tables.acl_binding_rules import BindingRule
from ...catalog.tables.acl_policies import Policy, get_policy
from ...catalog.tables.acl_roles import Grants, Role, get_role
from ...catalog.tables.acl_tokens import Login, Token
from ...catalog.tables.machines import entries_of
from ...catalog.tables.secret_generations import SECRET_GENERATIONS
from ...catalog.tables.shared_roles import exported_to, shareable_roles

_UNHASHED = ("SecretID", "SharedWith", "CreateTime", "Hash", "CreateIndex", "ModifyIndex")
_NO_LOGIN: answers.Login = {"Issuer": "", "Subject": "", "BindingRules": []}  # only holds the key's place


def render_token(row: Token, state: State, secret: str) -> answers.Token:
    """Returns the token as the API shows it. `secret` is its SecretID, or the placeholder HIDDEN."""
    grants = row.grants
    shown: answers.Token = {
        "AccessorID": row.accessor_id,
        "SecretID": secret,
        "Description": row.description,
        "Policies": _policy_links(grants, state),
        "Roles": [
            {"ID": role.id, "Name": role.name}
            for role_id in grants.roles
            if (role := get_role(state, role_id))
        ],
        "ServiceIdentities": _service_identities(grants),
        "NodeIdentities": _node_identities(grants),
        "TemplatedPolicies": _templated_policies(grants),
        "Local": row.local,
        "AuthMethod": row.auth_method,
        "Login": _render_login(row.login, row.login_name) if row.login else _NO_LOGIN,
        "ExpirationTime": rfc3339_ms(row.expires_ms, row.expires_zone_s) if row.expires_ms else "",
        "SharedWith": exported_to(state, shareable_roles(row)),
        "CreateTime": rfc3339_ms(row.created_ms),
        "Hash": "",
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    if not row.login:
        del shown["Login"]
    omit_empty(shown, "AuthMethod", "ExpirationTime", "SharedWith")
    shown["Hash"] = _hash(shown)
    return shown


def render_machine_token(caller: Caller, runs: Runs, state: State) -> answers.Token:
    """Shows a caller that acts by a machine's right. It has no row, and its secret is the machine's."""
    shown = render_token(Token(caller.accessor_id, description=caller.holder), state, HIDDEN)
    shown["Runs"] = {
        "Node": runs.node,
        "Entry": runs.wanted,
        "Services": sorted(runs.entries),
        "Instances": dict(runs.instances),
        "ReadsCatalog": runs.reads_catalog,
    }
    listed = entries_of(state, runs.node)
    rows = state[SECRET_GENERATIONS].prefix((runs.node,))
    if generations := {row.entry: row.number for row in rows if row.entry in listed}:
        shown["Runs"]["Generations"] = generations
    return shown


def _render_login(login: Login, name: str) -> answers.Login:
    shown: answers.Login = {
        "Issuer": login.issuer,
        "Subject": login.subject,
        "Name": name,
        "BindingRules": list(login.binding_rules),
    }
    if not name:
        del shown["Name"]
    return shown


def expand_token(shown: answers.Token, row: Token, state: State) -> answers.Token:
    """Returns the rendered token `shown` with the fields of `?expanded`: its full policies and roles."""
    roles = [role for role_id in row.grants.roles if (role := get_role(state, role_id))]
    ids = dict.fromkeys(
        (*row.grants.policies, *(policy_id for role in roles for policy_id in role.grants.policies))
    )
    return {
        **shown,
        "ExpandedPolicies": [
            render_policy(linked) for policy_id in ids if (linked := get_policy(state, policy_id))
        ],
        "ExpandedRoles": [render_role(role, state) for role in roles],
        "NamespaceDefaultPolicyIDs": None,
        "NamespaceDefaultRoleIDs": None,
        "AgentACLDefaultPolicy": "",
        "AgentACLDownPolicy": "",
        "ResolvedByAgent": "",
    }


def render_policy(row: Policy) -> answers.Policy:
    shown: answers.Policy = {
        "ID": row.id,
        "Name": row.name,
        "Description": row.description,
        "Rules": row.rules,
        "Datacenters": list(row.datacenters),
        "Hash": "",
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    omit_empty(shown, "Datacenters")
    shown["Hash"] = _hash(shown, ("ID", *_UNHASHED))
    return shown


def render_policy_stub(row: Policy) -> answers.Policy:
    shown = render_policy(row)
    del shown["Rules"]
    return shown


def render_role(row: Role, state: State) -> answers.Role:
    shown: answers.Role = {
        "ID": row.id,
        "Name": row.name,
        "Description": row.description,
        "Policies": _policy_links(row.grants, state),
        "ServiceIdentities": _service_identities(row.grants),
        "NodeIdentities": _node_identities(row.grants),
        "TemplatedPolicies": _templated_policies(row.grants),
        "Hash": "",
        "SharedWith": exported_to(state, (row.id,)),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    shown["Hash"] = _hash(shown)
    return omit_empty(shown, "SharedWith")


def render_auth_method(row: AuthMethod) -> answers.AuthMethod:
    ttl = format_duration(row.max_token_ttl_ms / 1000) if row.max_token_ttl_ms else "0s"
    shown: answers.AuthMethod = {
        "Name": row.name,
        "Type": row.type,
        "DisplayName": row.display_name,
        "Description": row.description,
        "MaxTokenTTL": ttl,
        "DefaultTokenTTL": ttl,
        "TokenLocality": row.token_locality,
        "Config": orjson.loads(row.config_json or b"{}"),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    if row.has_default_ttl:
        del shown["MaxTokenTTL"]
    else:
        del shown["DefaultTokenTTL"]
    return shown


def render_method_stub(row: AuthMethod) -> answers.AuthMethod:
    shown = render_auth_method(row)
    del shown["Config"]
    return shown


def render_binding_rule(row: BindingRule) -> answers.BindingRule:
    shown: answers.BindingRule = {
        "ID": row.id,
        "Description": row.description,
        "AuthMethod": row.auth_method,
        "Selector": row.selector,
        "BindType": row.bind_type,
        "BindName": row.bind_name,
        "BindVars": dict(row.bind_vars),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    return omit_empty(shown, "BindVars")


def render_template(row: Template) -> answers.PolicyTemplate:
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


def render_templates() -> dict[str, answers.PolicyTemplate]:
    return {name: render_template(row) for name, row in TEMPLATES.items()}


def _policy_links(grants: Grants, state: State) -> list[answers.Link]:
    return [
        {"ID": row.id, "Name": row.name}
        for policy_id in grants.policies
        if (row := get_policy(state, policy_id))
    ]


def _service_identities(grants: Grants) -> list[answers.ServiceIdentity]:
    return [
        {"ServiceName": identity.service_name, "Datacenters": list(identity.datacenters)}
        if identity.datacenters
        else {"ServiceName": identity.service_name}
        for identity in grants.service_identities
    ]


def _node_identities(grants: Grants) -> list[answers.NodeIdentity]:
    return [
        {"NodeName": identity.node_name, "Datacenter": identity.datacenter}
        for identity in grants.node_identities
    ]


def _templated_policies(grants: Grants) -> list[answers.TemplatedPolicy]:
    rows = []
    for policy in grants.templated_policies:
        shown: answers.TemplatedPolicy = {"TemplateName": policy.template_name}
        if policy.name:
            # Both spellings: Consul sends "name", and agents and the web UI read "Name".
            shown["TemplateVariables"] = {"name": policy.name, "Name": policy.name}
        if policy.datacenters:
            shown["Datacenters"] = list(policy.datacenters)
        rows.append(shown)
    return rows


def _hash(shown: Mapping[str, object], ignored: tuple[str, ...] = _UNHASHED) -> str:
    """Returns the `Hash` field. Clients only compare hashes, so the algorithm need not be Consul's."""
    content = dict(shown)
    for key in ignored:
        content.pop(key, None)
    return base64.b64encode(hashlib.blake2b(orjson.dumps(content), digest_size=32).digest()).decode()
