"""`weft acl role`, `auth-method` and `binding-rule`: the permissions that a login grants."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import click
import orjson

from weft.answers import Json
from weft.answers.acl import AuthMethod, BindingRule, Grants, Link, Role
from weft.api_client.client import ApiClient
from weft.kernel.errors import WeftError
from weft.kernel.text import parse_json

from ..client.api_options import api_options
from ..client.enforcement import enforced_option
from ..client.writes import create_once, repeat, show_write, write
from ..options.basic import description_option, read_text_or_stdin
from ..views.output import show, show_text, takes_format
from .acl_update import (
    delete_by_name,
    delete_once,
    fetch_by_name,
    find_by_name,
    grant_options,
    has_fields,
    new_description,
    new_name,
    update,
)

CONFIG_BYTES_MAX = 64 * 1024  # the registry's limit
_TTL_DEFAULT = "8h"  # the registry's default for the type oidc
_TTL_HELP = "The lifetime of a login's token. With 0 it never expires, as Nomad needs."
_ANY = "any"  # it is no valid expression
_SELECTOR_HELP = (
    f'The logins that match, such as value.team == "a". With {_ANY}, all accounts of the provider do.'
)
_BIND_TYPES = click.Choice(["service", "node", "role", "policy", "templated-policy"])
_locality_option = click.option(
    "--token-locality",
    "locality",
    type=click.Choice(["local", "global"]),
    help="With global, a new login also works at the peers to which its role is exported.",
)
_display_name_option = click.option("--display-name", metavar="TEXT", help="The name that the web UI shows.")


@click.group()
def role() -> None:
    """Manage roles, which group policies and identities."""


@role.command("create")
@click.argument("name")
@description_option
@click.option(
    "--policy", "policies", multiple=True, metavar="NAME", help="Attach this policy. May be repeated."
)
@click.option(
    "--service-identity",
    "services",
    multiple=True,
    metavar="SERVICE",
    help="Attach this service identity. May be repeated.",
)
@enforced_option
@api_options
@takes_format
def role_create(
    api: ApiClient,
    form: str,
    name: str,
    description: str,
    policies: tuple[str, ...],
    services: tuple[str, ...],
) -> None:
    """Create the role NAME. A repeat changes nothing, and exits with 0."""
    body = {
        "Name": name,
        "Description": description,
        "Policies": [{"Name": policy} for policy in policies],
        "ServiceIdentities": [{"ServiceName": service} for service in services],
    }
    stored = find_by_name(api, "role", name)
    grants = sorted([*policies, *(f"service:{service}" for service in services)]) or ["-"]
    is_equal = (
        has_fields(stored, {"Description": description})
        and sorted(format_grants(stored).split(", ")) == grants
    )
    row, is_new = create_once(api, "role", body, stored, is_equal)
    show_write(form, row, f"Created: role {row['Name']}", has_changed=is_new)


@role.command("list")
@api_options
@takes_format
def role_list(api: ApiClient, form: str) -> None:
    """List all roles. The name of an imported role ends in @PEER."""
    response: list[Role] = api.get("/v1/acl/roles", imported="")
    rows = [
        (row["Name"], _format_names(row["Policies"]), row.get("Error") or row["Description"], row["ID"])
        for row in response
    ]
    show(form, response, ("Name", "Policies", "Description", "ID"), rows, "no roles")


@role.command("read")
@click.argument("name")
@api_options
@takes_format
def role_read(api: ApiClient, form: str, name: str) -> None:
    """Show the role NAME with its policies and identities."""
    _show_role(form, fetch_by_name(api, "role", name))


@role.command("update")
@click.argument("name")
@new_name
@new_description
@grant_options("policy", "service_identity")
@enforced_option
@api_options
@takes_format
def role_update(
    api: ApiClient, form: str, name: str, renamed: str | None, description: str | None, **grants: Any
) -> None:
    """Change the given fields of the role NAME, and keep the others."""
    fields = {"Name": renamed, "Description": description}
    _show_role(form, update(api, "role", name, fields, **grants))


@role.command("delete")
@click.argument("name")
@enforced_option
@api_options
@takes_format
def role_delete(api: ApiClient, form: str, name: str) -> None:
    """Delete the role NAME. Its tokens lose its permissions."""
    delete_by_name(api, form, "role", name)


METHOD_EPILOG = """
\b
People who sign in at an OpenID Connect provider:
  cat > company.json <<END
  {"OIDCDiscoveryURL": "https://idp.example", "OIDCClientID": "weft", "OIDCClientSecret": "SECRET",
   "AllowedRedirectURIs": ["http://localhost:8550/oidc/callback"], "ClaimMappings": {"sub": "name"}}
  END
  weft acl auth-method create corp --type oidc --config company.json
  weft acl binding-rule create --method corp --bind-type role --bind-name ops --selector 'value.name == "ada"'

\b
Programs that already have a JWT of such a provider:
  cat > ci.json <<END
  {"OIDCDiscoveryURL": "https://idp.example", "BoundAudiences": ["weft"], "ClaimMappings": {"sub": "name"}}
  END
  weft acl auth-method create ci --config ci.json --max-token-ttl 1h
"""


@click.group("auth-method")
def auth_method() -> None:
    """Manage the identity providers that `weft login` accepts."""


@auth_method.command("create", epilog=METHOD_EPILOG)
@click.argument("name")
@click.option("--type", "kind", default="jwt", show_default=True, metavar="TYPE", help="jwt or oidc.")
@click.option(
    "--config",
    "config",
    required=True,
    metavar="FILE",
    help="The method's settings as JSON; - is standard input.",
)
@click.option(
    "--max-token-ttl", "ttl", default=_TTL_DEFAULT, show_default=True, metavar="DURATION", help=_TTL_HELP
)
@_locality_option
@_display_name_option
@description_option
@enforced_option
@api_options
@takes_format
def method_create(
    api: ApiClient,
    form: str,
    name: str,
    kind: str,
    config: str,
    ttl: str,
    locality: str | None,
    display_name: str | None,
    description: str,
) -> None:
    """Create the auth method NAME. A repeat changes nothing, and exits with 0.

    The type jwt needs BoundAudiences: the aud claim of the JWTs that are meant for Weft, or ["*"] for any.
    """
    body: Json = {"Name": name, "Type": kind, "Description": description, "Config": _read_config(config)}
    if ttl:
        body["MaxTokenTTL"] = ttl
    if locality:
        body["TokenLocality"] = locality
    if display_name:
        body["DisplayName"] = display_name
    answer = write(api, "PUT", "/v1/acl/auth-method", body=body)  # only the servers can compare a secret
    if not answer["Changed"]:
        repeat(api, "auth-method", name)
    show_write(form, answer["Result"], f"Created: auth method {name}", has_changed=answer["Changed"])


def _read_config(name: str) -> Any:
    return parse_json(read_text_or_stdin(name, "--config", CONFIG_BYTES_MAX), f"--config {name}")


@auth_method.command("list")
@api_options
@takes_format
def method_list(api: ApiClient, form: str) -> None:
    """List all auth methods."""
    response: list[AuthMethod] = api.get("/v1/acl/auth-methods")
    rows = [(row["Name"], row["Type"], row["Description"]) for row in response]
    show(form, response, ("Name", "Type", "Description"), rows, "no auth methods")


@auth_method.command("read")
@click.argument("name")
@api_options
@takes_format
def method_read(api: ApiClient, form: str, name: str) -> None:
    """Show the auth method NAME with its settings."""
    _show_fields(form, "Auth method", api.get(f"/v1/acl/auth-method/{name}"))


@auth_method.command("update")
@click.argument("name")
@click.option("--config", metavar="FILE", help="Replace all settings by this JSON; - is standard input.")
@click.option("--max-token-ttl", "ttl", metavar="DURATION", help=_TTL_HELP)
@_locality_option
@_display_name_option
@new_description
@enforced_option
@api_options
@takes_format
def method_update(
    api: ApiClient,
    form: str,
    name: str,
    config: str | None,
    ttl: str | None,
    locality: str | None,
    display_name: str | None,
    description: str | None,
) -> None:
    """Change the given fields of the auth method NAME, and keep the others.

    Settings without OIDCClientSecret keep the stored secret, unless the provider or the client changes.
    """
    fields = {
        "Config": _read_config(config) if config else None,
        "MaxTokenTTL": ttl,
        "TokenLocality": locality,
        "DisplayName": display_name,
        "Description": description,
    }
    _show_fields(form, "Auth method", update(api, "auth-method", name, fields))


@auth_method.command("delete")
@click.argument("name")
@enforced_option
@api_options
@takes_format
def method_delete(api: ApiClient, form: str, name: str) -> None:
    """Delete the auth method NAME. Its binding rules and its tokens are deleted too."""
    has_changed = delete_once(api, "auth-method", name)
    show_write(form, {"Name": name}, f"Deleted: auth method {name}", has_changed=has_changed)


@click.group("binding-rule")
def binding_rule() -> None:
    """Manage binding rules, which map logins to permissions."""


@binding_rule.command("create")
@click.option("--method", required=True, metavar="NAME", help="The auth method.")
@click.option(
    "--bind-type", required=True, type=_BIND_TYPES, help="The kind of object that --bind-name names."
)
@click.option(
    "--bind-name", required=True, metavar="NAME", help="The name to bind. ${value.NAME} inserts a claim."
)
@click.option(
    "--selector",
    default="",
    metavar="EXPRESSION",
    help=f"{_SELECTOR_HELP}  [required]",
)
@description_option
@enforced_option
@api_options
@takes_format
def rule_create(
    api: ApiClient, form: str, method: str, bind_type: str, bind_name: str, selector: str, description: str
) -> None:
    """Create a binding rule."""
    body = {
        "AuthMethod": method,
        "BindType": bind_type,
        "BindName": bind_name,
        "Selector": _parse_selector(selector),
        "Description": description,
    }
    rules = list[Json]()
    with suppress(WeftError):  # any error is left to the write
        rules = api.get("/v1/acl/binding-rules", authmethod=method, consistent="")
    stored = next((rule for rule in rules if has_fields(rule, body)), None)
    if stored:
        repeat(api, "binding-rule", stored["ID"])
    row = stored or write(api, "PUT", "/v1/acl/binding-rule", body=body)["Result"]
    show_write(form, row, f"Created: binding rule {row['ID']}", has_changed=not stored)


def _parse_selector(text: str) -> str:
    """Returns the API's selector. An empty text is refused, because an unset shell variable gives one."""
    if not text.strip():
        raise click.UsageError(
            "a rule without a selector matches every account of the provider; "
            f"pass --selector EXPRESSION, or --selector {_ANY} if you mean that"
        )
    return "" if text == _ANY else text


@binding_rule.command("list")
@click.option("--method", default="", metavar="NAME", help="List only the rules of this auth method.")
@api_options
@takes_format
def rule_list(api: ApiClient, form: str, method: str) -> None:
    """List all binding rules."""
    query = {"authmethod": method} if method else {}
    response: list[BindingRule] = api.call("GET", "/v1/acl/binding-rules", query)
    rows = [
        (row["AuthMethod"], row["BindType"], row["BindName"], row["Selector"] or _ANY, row["ID"])
        for row in response
    ]
    show(form, response, ("Method", "Type", "Name", "Selector", "ID"), rows, "no binding rules")


@binding_rule.command("read")
@click.argument("rule_id", metavar="ID")
@api_options
@takes_format
def rule_read(api: ApiClient, form: str, rule_id: str) -> None:
    """Show a binding rule."""
    _show_fields(form, "Binding rule", api.get(f"/v1/acl/binding-rule/{rule_id}"))


@binding_rule.command("update")
@click.argument("rule_id", metavar="ID")
@click.option("--bind-type", type=_BIND_TYPES, help="The kind of object that --bind-name names.")
@click.option("--bind-name", metavar="NAME", help="The name to bind. ${value.NAME} inserts a claim.")
@click.option("--selector", metavar="EXPRESSION", help=_SELECTOR_HELP)
@new_description
@enforced_option
@api_options
@takes_format
def rule_update(api: ApiClient, form: str, rule_id: str, **params: str | None) -> None:
    """Change the given fields of a binding rule, and keep the others.

    The tokens to which it no longer grants the same are deleted.
    """
    fields: Json = {name.title().replace("_", ""): value for name, value in params.items()}
    if params["selector"] is not None:
        fields["Selector"] = _parse_selector(params["selector"])
    if params["bind_type"] not in (None, "templated-policy"):
        fields["BindVars"] = {}  # only a templated policy takes BindVars
    _show_fields(form, "Binding rule", update(api, "binding-rule", rule_id, fields))


@binding_rule.command("delete")
@click.argument("rule_id", metavar="ID")
@enforced_option
@api_options
@takes_format
def rule_delete(api: ApiClient, form: str, rule_id: str) -> None:
    """Delete a binding rule. The tokens to which it has granted something are deleted."""
    has_changed = delete_once(api, "binding-rule", rule_id)
    show_write(form, {"ID": rule_id}, f"Deleted: binding rule {rule_id}", has_changed=has_changed)


def _show_role(form: str, row: Role) -> None:
    facts = [
        ("Name", row["Name"]),
        ("ID", row["ID"]),
        ("Description", row["Description"] or "-"),
        ("Grants", format_grants(row)),
        *sharing_rows(row),
        *([("Error", row["Error"])] if "Error" in row else []),
    ]
    show(form, row, ("Role", ""), facts)
    if form != "json":
        for text in row.get("Rules", ()):
            show_text(text)


def sharing_rows(row: Grants) -> list[tuple[str, str]]:
    facts = {"Home": row.get("Home", ""), "Shared with": ", ".join(row.get("SharedWith", ()))}
    return [fact for fact in facts.items() if fact[1]]


def _show_fields(form: str, title: str, row: AuthMethod | BindingRule) -> None:
    facts = [
        (name, orjson.dumps(value).decode() if isinstance(value, dict) else value or "-")
        for name, value in row.items()
        if not name.endswith("Index")
    ]
    show(form, row, (title, ""), facts)


def format_grants(row: Grants, roles: Sequence[Link] = ()) -> str:
    names = [link["Name"] for link in (*row["Policies"], *roles)]
    for identity in row["ServiceIdentities"]:
        only = f" in {' and '.join(identity['Datacenters'])}" if identity.get("Datacenters") else ""
        names.append(f"service:{identity['ServiceName']}{only}")
    names += [f"node:{identity['NodeName']}" for identity in row["NodeIdentities"]]
    names += [f"template:{policy['TemplateName']}" for policy in row["TemplatedPolicies"]]
    return ", ".join(names) or "-"


def _format_names(links: list[Link]) -> str:
    return ", ".join(link["Name"] for link in links) or "-"


GROUPS = (role, auth_method, binding_rule)
