"""Updates and deletes ACL objects. The API replaces whole objects, so an update reads the object first."""

import re
from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

import click
from click.decorators import FC

from weft.answers import Json
from weft.answers.acl import BindingRule, Policy, Role
from weft.api_client.client import ApiClient, ApiError

from ..client.conditional import if_unchanged
from ..client.enforcement import Loss, confirm_enforced, warn_unenforced
from ..client.impact import write_after_warning
from ..client.lost_rights import may_lose_rights
from ..client.shared_roles import affected_peers, confirm_revocation, unconfirmed_peers
from ..views.output import say, show_result

_ID_FIELDS = {"token": "AccessorID", "auth-method": "Name"}  # the others have an `ID`
_READ_ONLY_FIELDS = ("SecretID", "ExpirationTime")
_VARIABLE = re.compile(r"\$\{[^}]*\}")


class _Grant(NamedTuple):
    field: str
    key: str
    plural: str
    metavar: str


_GRANTS = {
    "policy": _Grant("Policies", "Name", "policies", "NAME"),
    "role": _Grant("Roles", "Name", "roles", "NAME"),
    "service_identity": _Grant("ServiceIdentities", "ServiceName", "service identities", "SERVICE"),
}

new_description = click.option("--description", metavar="TEXT", help="The new description.")
new_name = click.option("--name", "renamed", metavar="NAME", help="The new name.")


def grant_options(*names: str) -> Callable[[FC], FC]:
    """Adds a pair such as `--policy` and `--append-policy` for each name, as Consul has for tokens."""

    def add(function: FC) -> FC:
        for name in reversed(names):
            grant = _GRANTS[name]
            flag = name.replace("_", "-")
            for flag_name, what in (
                (f"--append-{flag}", f"Add to the {grant.plural}."),
                (f"--{flag}", f'Replace all {grant.plural}; "" leaves none.'),
            ):
                option = click.option(
                    flag_name, multiple=True, metavar=grant.metavar, help=f"{what} May be repeated."
                )
                function = option(function)
        return function

    return add


def fetch_by_name(api: ApiClient, kind: str, name: str) -> Any:
    """The policy or role with this name, or else with this id. Raises ApiError."""
    try:
        return api.get(f"/v1/acl/{kind}/name/{name}")
    except ApiError as error:
        if error.status != 404 or not re.fullmatch(r"[0-9a-f-]{36}", name):
            raise
    return api.get(f"/v1/acl/{kind}/{name}")


def update(
    api: ApiClient, kind: str, which: str, fields: Mapping[str, object], **grants: Sequence[str]
) -> Any:
    """Updates the ACL object with the name or id `which`, and returns it. Raises UsageError, ApiError.

    A field that is None keeps its value. `grants` holds the values of flags such as --policy, which replaces
    the object's list, and --append-policy, which adds to it.
    """
    changes = {name: value for name, value in fields.items() if value is not None}
    if not changes and not any(grants.values()):
        raise click.UsageError("nothing to update; specify at least one option")
    rules: list[BindingRule] = []
    if kind in ("policy", "role"):
        named: Policy | Role = fetch_by_name(api, kind, which)
        which = named["ID"]
        if changes.get("Name") not in (None, "", named["Name"]):
            rules = _rules_that_bind(api, kind, named["Name"])
    old: Json = api.get(f"/v1/acl/{kind}/{which}", consistent="")  # sent back with a newer server's fields
    for name, grant in _GRANTS.items():
        replacing = grants.get(name, ())
        added = grants.get(f"append_{name}", ())
        if replacing or added:
            current = old[grant.field]  # an existing grant is reused, so it keeps limits such as Datacenters
            retained = [link for link in current if not replacing or link[grant.key] in (*replacing, *added)]
            names = {"", *(link[grant.key] for link in retained)}
            missing = [
                {grant.key: grant_name} for grant_name in (*replacing, *added) if grant_name not in names
            ]
            changes[grant.field] = retained + missing
    body = {name: value for name, value in old.items() if name not in _READ_ONLY_FIELDS} | changes
    new = _replace(api, kind, old, body)
    peers = affected_peers(api)
    if may_lose_rights(api, old, new, changes):
        for peer in unconfirmed_peers(api, peers):
            warn_unenforced(api, f"{peer} has not confirmed the change; see: weft acl peer list")
        confirm_enforced(api, Loss(tokens=True))
    for rule in rules:
        _warn_of_lost_binding(rule, f"update {rule['ID']} --bind-name {changes['Name']}")
    return new


def _replace(api: ApiClient, kind: str, old: Json, body: Json) -> Any:
    """Writes `body` unless the object has changed since `old` was read. Raises ApiError."""
    path = f"/v1/acl/{kind}/{old[_ID_FIELDS.get(kind, 'ID')]}"
    try:
        return api.write("PUT", path, if_unchanged(old), body)
    except ApiError as error:
        if error.status == 409 and api.get(path, consistent="")["ModifyIndex"] != old["ModifyIndex"]:
            raise ApiError(
                409, f"someone changed the {kind} meanwhile; check it, and update it again"
            ) from None
        raise


def delete_by_name(api: ApiClient, form: str, kind: str, name: str, *, yes: bool = False) -> None:
    """Deletes the policy or role with this name or id. Raises ApiError."""
    row: Policy | Role = fetch_by_name(api, kind, name)
    rules = _rules_that_bind(api, kind, row["Name"])
    path = f"/v1/acl/{kind}/{row['ID']}"
    if kind == "policy":
        write_after_warning(api, f"policy/{row['ID']}", "DELETE", path, yes=yes, query=if_unchanged(row))
    else:
        api.call("DELETE", path, if_unchanged(row))
    show_result(form, {"ID": row["ID"], "Name": name}, f"Deleted: {kind} {name}")
    for rule in rules:
        _warn_of_lost_binding(rule, f"delete {rule['ID']}")
    confirm_enforced(api, Loss(tokens=True))
    confirm_revocation(api, affected_peers(api))


def _rules_that_bind(api: ApiClient, kind: str, name: str) -> list[BindingRule]:
    """Returns the ACL binding rules that grant the policy or role `name`.

    That includes rules that may reach `name` through a variable, such as team-${value.name}.
    """
    rules: list[BindingRule] = api.get("/v1/acl/binding-rules")
    return [
        rule
        for rule in rules
        if rule["BindType"] == kind and fnmatchcase(name, _VARIABLE.sub("*", rule["BindName"]))
    ]


def _warn_of_lost_binding(rule: BindingRule, remedy: str) -> None:
    if _VARIABLE.search(rule["BindName"]):  # the remedy would also hit the rule's other logins
        text = f"may no longer get this {rule['BindType']}; see: weft acl binding-rule read {rule['ID']}"
    else:
        text = f"no longer get this {rule['BindType']}; run: weft acl binding-rule {remedy}"
    say(f"warning: logins by {rule['AuthMethod']} {text}", err=True)
