"""Updates and deletes ACL objects. The API replaces whole objects, so an update reads the object first."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

import click
from click.decorators import FC

from weft.answers import Json
from weft.answers.acl import BindingRule, Policy, Role
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import WeftError

from ..client.conditional import if_unchanged
from ..client.impact import warn_before_write
from ..client.writes import show_write, was_deleted, write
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


def find_by_name(api: ApiClient, kind: str, name: str) -> Any:
    """Returns the policy or role, or None. Any error is left to the write that follows."""
    with suppress(WeftError):
        return api.get(f"/v1/acl/{kind}/name/{name}", consistent="")
    return None


def has_fields(stored: Json | None, wanted: Json) -> bool:
    return stored is not None and all(
        (stored.get(name) or None) == (value or None) for name, value in wanted.items()
    )


def delete_once(api: ApiClient, kind: str, name: str) -> bool:
    """Deletes an auth method or a binding rule. Returns False for a repeat. Raises ApiError."""
    try:
        write(api, "DELETE", f"/v1/acl/{kind}/{name}")
    except ApiError as refusal:
        if not (refusal.status == 404 and was_deleted(api, kind, name)):
            raise
        return False
    return True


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
    for rule in rules:
        _warn_of_lost_binding(rule, f"update {rule['ID']} --bind-name {changes['Name']}")
    return new


def _replace(api: ApiClient, kind: str, old: Json, body: Json) -> Any:
    """Writes `body` unless the object has changed since `old` was read. Raises ApiError."""
    path = f"/v1/acl/{kind}/{old[_ID_FIELDS.get(kind, 'ID')]}"
    try:
        return write(api, "PUT", path, if_unchanged(old), body)["Result"]
    except ApiError as error:
        if error.status == 409 and api.get(path, consistent="")["ModifyIndex"] != old["ModifyIndex"]:
            raise ApiError(
                409, f"someone changed the {kind} meanwhile; check it, and update it again"
            ) from None
        raise


def delete_by_name(api: ApiClient, form: str, kind: str, name: str, *, yes: bool = False) -> None:
    """Deletes the policy or role with this name or id. Raises ApiError."""
    try:
        row: Policy | Role = fetch_by_name(api, kind, name)
    except ApiError as refusal:
        if not (refusal.status == 404 and was_deleted(api, kind, name)):
            raise
        show_write(form, {"Name": name}, f"Deleted: {kind} {name}", has_changed=False)
        return
    rules = _rules_that_bind(api, kind, row["Name"])
    path = f"/v1/acl/{kind}/{row['ID']}"
    warned = warn_before_write(api, f"policy/{row['ID']}", yes=yes) if kind == "policy" else []
    write(api, "DELETE", path, if_unchanged(row), warned=warned)
    show_result(form, {"ID": row["ID"], "Name": name}, f"Deleted: {kind} {name}")
    for rule in rules:
        _warn_of_lost_binding(rule, f"delete {rule['ID']}")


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
