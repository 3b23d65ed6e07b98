"""`weft intention`: allows or denies calls between services."""

import contextlib
import json
import shlex
from typing import Any, TypedDict

import click

from weft.answers import Json
from weft.answers.intentions import Intention, IntentionCheck
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import Unavailable
from weft.protocol.peers import format_source, qualified, split_qualified, split_source
from weft.protocol.ports import ANY_PORT, is_port_name, split_port

from ..client import name_completion
from ..client.api_options import api_options
from ..client.conditional import if_unchanged, repeat_if_changed
from ..client.enforcement import enforced_option
from ..client.rows import intention_source
from ..client.suggestions import warn_unknown_group, warn_unknown_services
from ..client.wording import describe_audit_mode
from ..client.writes import repeat, show_write, was_deleted, write
from ..options.aliases import command_alias
from ..options.basic import description_option
from ..options.changes import accept_option, note_option, note_query
from ..views.output import say, show, show_result, takes_format
from . import intention_learn
from .acl_update import new_description
from .intention_remaining import report_after_delete, report_after_deny

EXACT = "/v1/connect/intentions/exact"
MATCH = "/v1/connect/intentions/match"
ENTRY_KIND = "service-intentions"
ENTRIES = f"/v1/config/{ENTRY_KIND}"
DENIED_EXIT_CODE = 2

_port_option = click.option(
    "--on-port",
    "ports",
    multiple=True,
    metavar="PORT",
    help="Allow only this named port. With --deny, deny it and change no other. May be repeated.",
)


class _Rule(TypedDict, total=False):
    """An intention's decision: an `Action` or `Permissions`. A request may limit a deny to `Ports`."""

    Action: str
    Permissions: list[Json]
    Ports: list[str]


@click.group(commands=intention_learn.COMMANDS)
def command() -> None:
    """Allow or deny calls between services."""


@command.command()
@click.argument("source", shell_complete=name_completion.complete_services)
@click.argument("destination", shell_complete=name_completion.complete_services)
@click.option("--allow", "action", flag_value="allow", default=True, help="Allow the calls.  [default]")
@click.option("--deny", "action", flag_value="deny", help="Deny the calls.")
@_port_option
@click.option("--replace", is_flag=True, help="Replace an existing intention, even one that denies.")
@accept_option()
@description_option
@note_option
@enforced_option
@api_options
@takes_format
def create(
    api: ApiClient,
    form: str,
    source: str,
    destination: str,
    action: str,
    replace: bool,
    accept: tuple[str, ...],
    ports: tuple[str, ...],
    description: str,
    note: str,
) -> None:
    """Allow or deny calls from SOURCE to DESTINATION. "*" is any service of this cluster.

    A SOURCE such as web@east is a service of the peer east, and "*@east" is all of them. Calls from a peer
    are denied until an intention names that peer. web@group:shops is web in each member of the sameness group
    shops.

    A repeat changes nothing, and exits with 0. Without --replace, an allow never lifts a deny.
    """
    wanted = _build_rule(destination, action, ports)

    def read_and_write() -> tuple[Intention | None, _Rule, bool]:
        query: dict[str, Any] = note_query(note) | ({} if replace else {"keep-denies": ""})
        old = None
        with contextlib.suppress(Unavailable):  # the write below waits for a registry that is starting
            old = _find_intention(api, source, destination)
            query |= if_unchanged(old)
        fields: Json = {"Description": description}
        if old and not replace:
            fields = {"Description": description or old["Description"], "Meta": old["Meta"]}
        has_fields = old and old["Description"] == fields["Description"] and not (replace and old["Meta"])
        if old and has_fields and _rule_of(old) == wanted:
            repeat(api, ENTRY_KIND, destination, source=source)
            return old, wanted, False
        may_lift = action == "allow" and not (replace or accept)
        if may_lift and not (old and old["Action"] == "allow"):
            query |= if_unchanged(None)
        return old, *_write_rule(api, source, destination, wanted, fields, query | {"accept": accept})

    old, rule, has_changed = repeat_if_changed(read_and_write)
    old_rule = _rule_of(old) if old else _Rule()
    warn_unknown_services(api, source, destination, only_near=True)
    if group := split_source(source)[2]:
        warn_unknown_group(api, group)
    document = {**_source_fields(source), "DestinationName": destination, **rule}
    _warn_of_unchecked_ports(api, destination, ports)
    show_write(
        form,
        document,
        f"Created: {source} => {destination} ({_format_action(rule)})",
        has_changed=has_changed,
    )
    if old and _format_action(old_rule) != _format_action(rule):
        say(f"note: the replaced intention's action was: {_format_action(old_rule)}", err=True)
    if old and old["Description"] and replace and not description:
        say(f"warning: this removed the description {old['Description']!r}", err=True)
    _warn_of_lost_permissions(old_rule, rule)
    if action == "deny":
        report_after_deny(api, source, destination, ports)


@command.command()
@click.argument("source", shell_complete=name_completion.complete_services)
@click.argument("destination", shell_complete=name_completion.complete_services)
@click.option("--allow", is_flag=True, help="Allow the calls.")
@click.option("--deny", is_flag=True, help="Deny the calls.")
@_port_option
@accept_option()
@new_description
@note_option
@enforced_option
@api_options
@takes_format
def update(
    api: ApiClient,
    form: str,
    source: str,
    destination: str,
    allow: bool,
    deny: bool,
    accept: tuple[str, ...],
    ports: tuple[str, ...],
    description: str | None,
    note: str,
) -> None:
    """Change the intention from SOURCE to DESTINATION.

    --allow and --deny replace its action, its ports and its permissions, but --deny with --on-port changes
    only those ports. --on-port needs one of them. Other fields keep their values.
    """
    if allow == deny and (allow or ports):
        raise click.UsageError("specify either --allow or --deny")
    if not (allow or deny) and description is None:
        raise click.UsageError("nothing to update; specify at least one option")
    old = _require_intention(api, source, destination, consistent="")
    description = old["Description"] if description is None else description
    kept = {"Description": description, "Meta": old["Meta"]}
    old_rule = _rule_of(old)
    if allow or deny:
        rule = _build_rule(destination, "allow" if allow else "deny", ports)
        query = {**note_query(note), **if_unchanged(old), "accept": accept}
        rule, _ = _write_rule(api, source, destination, rule, kept, query)
    else:
        old_rule = rule = _update_description(api, old, description, note)
    _warn_of_unchecked_ports(api, destination, ports)
    was = "" if _format_action(old_rule) == _format_action(rule) else f"; was {_format_action(old_rule)}"
    document = {**_source_fields(source), "DestinationName": destination, **rule, **kept}
    show_result(form, document, f"Updated: {source} => {destination} ({_format_action(rule)}{was})")
    _warn_of_lost_permissions(old_rule, rule)
    if deny:
        report_after_deny(api, source, destination, ports)


def _update_description(api: ApiClient, row: Intention, description: str, note: str) -> _Rule:
    """Changes only the description, and returns the intention's rule. It writes the destination's config
    entry, whose compare-and-set protects a denial that somebody makes meanwhile."""
    entry = api.get(f"{ENTRIES}/{row['DestinationName']}", consistent="")
    for stored in entry["Sources"]:
        source = format_source(stored["Name"], stored.get("Peer", ""), stored.get("SamenessGroup", ""))
        if source == intention_source(row):
            stored["Description"] = description
            if api.write("PUT", "/v1/config", if_unchanged(entry) | note_query(note), entry):
                return (
                    {"Permissions": stored["Permissions"]}
                    if stored.get("Permissions")
                    else {"Action": stored["Action"]}
                )
    raise click.ClickException(f"the intentions of {entry['Name']} were modified concurrently: try again")


def _rule_of(row: Intention) -> _Rule:
    return {"Permissions": row["Permissions"]} if row.get("Permissions") else {"Action": row["Action"]}


def _build_rule(destination: str, action: str, ports: tuple[str, ...]) -> _Rule:
    if "" in ports:
        raise click.ClickException("--on-port needs the name of a port")
    if ports and destination == "*":
        raise click.UsageError("--on-port needs one service as the destination")
    if not ports:
        return {"Action": action}
    if action == "deny":
        return {"Action": action, "Ports": list(ports)}
    return {"Permissions": [{"Port": port, "Action": action} for port in ports]}


def _write_rule(
    api: ApiClient, source: str, destination: str, rule: _Rule, fields: Json, query: dict[str, Any]
) -> tuple[_Rule, bool]:
    """Writes an intention. Returns its rule as stored, and whether anything has changed."""
    done = write(
        api, "PUT", EXACT, {"source": source, "destination": destination} | query, {**rule, **fields}
    )
    if "Ports" in rule:  # the server works out the rule of a port's deny
        rule = _rule_of(_require_intention(api, source, destination, consistent=""))
    return rule, done["Changed"]


def _warn_of_lost_permissions(old: _Rule, rule: _Rule) -> None:
    for permission in old.get("Permissions", ()):
        if permission not in rule.get("Permissions", ()):
            say(f"warning: this removed the permission {json.dumps(permission)}", err=True)


def _warn_of_unchecked_ports(api: ApiClient, service: str, ports: tuple[str, ...]) -> None:
    rows = api.get(f"/v1/catalog/service/{service}") if ports else []
    if ports and not rows:
        why = api.acl_filter_hint(is_empty=True) or "check the spelling"
        say(f"warning: no instance of {service} is visible, so the ports are not checked; {why}", err=True)


@command.command()
@click.argument("source", shell_complete=name_completion.complete_services)
@click.argument("destination", shell_complete=name_completion.complete_services)
@note_option
@enforced_option
@api_options
@takes_format
def delete(api: ApiClient, form: str, source: str, destination: str, note: str) -> None:
    """Delete the intention from SOURCE to DESTINATION."""
    old = _find_intention(api, source, destination)
    if old:
        pair = {"source": source, "destination": destination}
        write(api, "DELETE", EXACT, pair | note_query(note) | if_unchanged(old))
    elif not was_deleted(api, ENTRY_KIND, destination, source=source):
        raise _missing_error(source, destination)
    document = {**_source_fields(source), "DestinationName": destination}
    show_write(form, document, f"Deleted: {source} => {destination}", has_changed=bool(old))
    if not old or old["Action"] != "deny":
        report_after_delete(api, source, destination)


def _requires_jwt(api: ApiClient, destination: str) -> bool:
    name = destination.rpartition("/")[2]  # Consul's spelling is default/NAME
    return bool((_get_or_none(api, f"{ENTRIES}/{name}") or {}).get("JWT"))


@command_alias(command, "get")
@command.command()
@click.argument("source", shell_complete=name_completion.complete_services)
@click.argument("destination", shell_complete=name_completion.complete_services)
@api_options
@takes_format
def read(api: ApiClient, form: str, source: str, destination: str) -> None:
    """Show the intention from SOURCE to DESTINATION."""
    row = _require_intention(api, source, destination)
    show(form, row, _COLUMNS, [_table_row(row)])
    if form != "json":
        for number, permission in enumerate(row.get("Permissions") or (), 1):
            say(f"Permission {number}: {json.dumps(permission)}", err=True)
        with contextlib.suppress(ApiError):  # the token may have no right to read the entry
            if _requires_jwt(api, destination):
                name = shlex.quote(row["DestinationName"])
                say(f"Calls also need a JWT; see: weft config read service-intentions {name}", err=True)


@command.command("list")
@api_options
@takes_format
def list_all(api: ApiClient, form: str) -> None:
    """List all intentions, highest precedence first."""
    rows: list[Intention] = api.get("/v1/connect/intentions")
    show(form, rows, _COLUMNS, [_table_row(row) for row in rows], "no intentions")
    with contextlib.suppress(ApiError):  # the token may have no right to read the kind
        if text := describe_audit_mode(api.get("/v1/config/default-intention")):
            say(f"note: {text}", err=True)


@command.command()
@click.argument("source", shell_complete=name_completion.complete_services)
@click.argument("destination", shell_complete=name_completion.complete_services)
@api_options
@takes_format
@click.pass_context
def check(context: click.Context, api: ApiClient, form: str, source: str, destination: str) -> None:
    """Check whether SOURCE may call DESTINATION. Exit 0 if it may, and 2 if not."""
    if is_port_name(split_port(destination)[1]):
        raise click.ClickException(f"cannot check a single port; run: weft explain {source} {destination}")
    answer: IntentionCheck = api.get(
        "/v1/connect/intentions/check", source=source, destination=destination, guards=""
    )
    for text in answer.get("Notes", ()):
        say(f"note: {text}", err=True)
    if answer["Allowed"]:
        show_result(form, answer, "Allowed")
    else:
        show_result(form, answer, "" if form == "json" else _explain_denial(api, source, destination))
        context.exit(DENIED_EXIT_CODE)


@command.command()
@click.argument("service", shell_complete=name_completion.complete_services)
@click.option("--source", "by", flag_value="source", help="Match calls that SERVICE makes.")
@click.option(
    "--destination", "by", flag_value="destination", default=True, help="Match calls to SERVICE.  [default]"
)
@api_options
@takes_format
def match(api: ApiClient, form: str, service: str, by: str) -> None:
    """List the intentions that apply to calls from or to SERVICE."""
    rows: list[Intention] = api.get(MATCH, by=by, name=service)[service]
    calls = f"calls {'of' if by == 'source' else 'to'} {service}"
    show(form, rows, _COLUMNS, [_table_row(row) for row in rows], f"no intentions for {calls}")


def _explain_denial(api: ApiClient, source: str, destination: str) -> str:
    """Returns the text that explains a denial, or just "Denied" if the token may not read intentions. The
    check endpoint has no HTTP request to evaluate, so it reports any L7 permissions as a denial."""
    try:
        rows: list[Intention] = api.get(MATCH, by="destination", name=destination)[destination]
        matching = {source, qualified("*", split_qualified(source)[1])}
        if any("SourceSamenessGroup" in row for row in rows):
            matching.update(map(intention_source, api.get(MATCH, by="source", name=source)[source]))
    except ApiError as refusal:
        if refusal.status != 403:
            raise
        return "Denied"
    first = next((row for row in rows if intention_source(row) in matching), None)
    if not first or not first.get("Permissions"):
        return "Denied"
    if "SourceSamenessGroup" in first:
        for row in rows:
            is_rival = intention_source(row) in matching and row["Precedence"] == first["Precedence"]
            if is_rival and row.get("Permissions") and row["Permissions"] != first["Permissions"]:
                sources = f"{intention_source(first)} and {intention_source(row)}"
                return f"Denied: {sources} have different permissions; make them equal"
    target = destination
    if any("Port" in permission for permission in first["Permissions"]):
        target += ":PORT"
    if any("HTTP" in permission for permission in first["Permissions"]):
        target += " --path PATH"
    return f"Denied unless a permission allows the request; see: weft explain {source} {target}"


_COLUMNS = ("Source", "Action", "Destination", "Precedence", "Description")


def _source_fields(source: str) -> dict[str, str]:
    fields = zip(("SourceName", "SourcePeer", "SourceSamenessGroup"), split_source(source), strict=True)
    return {name: value for name, value in fields if value}


def _format_action(rule: _Rule) -> str:
    permissions = rule.get("Permissions") or [{}]
    if not all(permission.keys() == {"Action", "Port"} for permission in permissions):
        return rule.get("Action", "by request")
    return ", ".join(
        f"{permission['Action']} {'other ports' if permission['Port'] == ANY_PORT else permission['Port']}"
        for permission in permissions
    )


def _table_row(row: Intention) -> tuple[object, ...]:
    source = intention_source(row)
    return (
        source,
        _format_action(_rule_of(row)),
        row["DestinationName"],
        row["Precedence"],
        row["Description"],
    )


def _require_intention(api: ApiClient, source: str, destination: str, **query: str) -> Intention:
    row = _find_intention(api, source, destination, **query)
    if row is None:
        raise _missing_error(source, destination)
    return row


def _missing_error(source: str, destination: str) -> click.ClickException:
    return click.ClickException(f"no intention {source} => {destination}; see: weft intention list")


def _find_intention(api: ApiClient, source: str, destination: str, **query: str) -> Intention | None:
    row: Intention | None = _get_or_none(api, EXACT, source=source, destination=destination, **query)
    return row


def _get_or_none(api: ApiClient, path: str, **query: str) -> Any:
    try:
        return api.get(path, **query)
    except ApiError as refusal:
        if refusal.status == 404:
            return None
        raise
