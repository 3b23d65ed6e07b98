"""`weft acl`: tokens, policies and roles."""

from typing import Any

import click
from click.decorators import FC

from weft.answers.acl import HeldToken, Holdings, Policy, Token
from weft.api_client.client import ApiClient, errors_in_file
from weft.protocol.overrides import id_error

from ..client.api_options import api_list_options, api_options
from ..client.enforcement import enforced_option
from ..client.holdings import (
    Holder,
    bare_token,
    credentials_option,
    fetch_holdings,
    list_logins,
    parse_holder,
    require_one_issuer,
)
from ..client.impact import yes_option
from ..client.writes import create_once, write
from ..options.basic import description_option, read_text_or_stdin
from ..options.changes import accept_option
from ..views import survivors
from ..views.output import UNCHANGED, say, show, show_result, show_text, takes_format
from .acl_delete import ENDED, delete_tokens
from .acl_logins import GROUPS, format_grants, sharing_rows
from .acl_peers import peer
from .acl_revoke import ACCEPTABLE, revoke_everything
from .acl_update import (
    delete_by_name,
    fetch_by_name,
    find_by_name,
    grant_options,
    has_fields,
    new_description,
    new_name,
    update,
)

TEXT_CHARS_MAX = 64 * 1024  # the registry's limit for a policy's rules
_rules_file_option = click.option(
    "--rules-file", default="", metavar="FILE", help="Read the rules from FILE; - is standard input."
)


@click.group()
def command() -> None:
    """Manage access control. Start with: weft acl bootstrap"""


for _group in (*GROUPS, peer):
    command.add_command(_group)


@command.command()
@api_options
@takes_format
def bootstrap(api: ApiClient, form: str) -> None:
    """Create the first management token. This works only once."""
    _show_token(form, api.call("PUT", "/v1/acl/bootstrap"))


@command.group()
def token() -> None:
    """Manage tokens, which authorize API requests."""


@token.command("create")
@description_option
@click.option(
    "--policy", "policies", multiple=True, metavar="NAME", help="Attach this policy. May be repeated."
)
@click.option("--role", "roles", multiple=True, metavar="NAME", help="Attach this role. May be repeated.")
@click.option(
    "--service-identity",
    "services",
    multiple=True,
    metavar="SERVICE",
    help="Allow the token to register SERVICE and to discover other services. May be repeated.",
)
@click.option(
    "--ttl",
    default="",
    metavar="DURATION",
    help="Lifetime of the token, 1m to 24h. With 0, or without this flag, it never expires.",
)
@click.option(
    "--local", is_flag=True, help="Never share the token with a peer, even if its role is exported."
)
@api_options
@takes_format
def token_create(
    api: ApiClient,
    form: str,
    description: str,
    policies: tuple[str, ...],
    roles: tuple[str, ...],
    services: tuple[str, ...],
    ttl: str,
    local: bool,
) -> None:
    """Create a token."""
    body: dict[str, Any] = {
        "Description": description,
        "Policies": [{"Name": name} for name in policies],
        "Roles": [{"Name": name} for name in roles],
        "ServiceIdentities": [{"ServiceName": name} for name in services],
        "Local": local,
    }
    if ttl:
        body["ExpirationTTL"] = ttl
    _show_token(form, api.call("PUT", "/v1/acl/token", None, body))


def _subject_options(function: FC) -> FC:
    subject = click.option(
        "--subject", metavar="SUB", help="Select the tokens of all logins whose JWT had this `sub`."
    )
    issuer = click.option("--issuer", metavar="ISS", help="With --subject: only the logins with this `iss`.")
    return subject(issuer(function))


def _list_tokens(api: ApiClient, subject: str | None, issuer: str | None) -> list[Token]:
    if (subject, issuer) == (None, None):
        return list(api.get("/v1/acl/tokens", imported=""))
    holder = parse_holder(None, subject, issuer)
    _warn_of_nameless_logins(fetch_holdings(api, holder))
    return list_logins(api, holder)


def _warn_of_nameless_logins(holdings: Holdings) -> None:
    if count := holdings["Unrecorded"].get("login"):
        say(f"warning: logins without a recorded subject: {count}; see: weft acl token list", err=True)


@token.command("list")
@_subject_options
@api_options
@takes_format
def token_list(api: ApiClient, form: str, subject: str | None, issuer: str | None) -> None:
    """List all tokens, without their secrets. The accessor of an imported token ends in @PEER."""
    rows = _list_tokens(api, subject, issuer)
    shown = [
        (
            row["AccessorID"],
            _format_login(row) or row["Description"],
            "blocked"
            if row.get("Blocked")
            else ENDED
            if "Ended" in row
            else format_grants(row, row["Roles"]),
        )
        for row in rows
    ]
    show(form, rows, ("Accessor", "Description", "Grants"), shown, _no_match(subject))


def _no_match(subject: str | None) -> str:
    return f"no token has the subject {subject}; {survivors.SUBJECT_HINT}" if subject else "no tokens"


def _format_login(row: Token) -> str:
    login = row.get("Login")
    if login and login["Subject"]:
        person = f"{login['Subject']} at {login['Issuer'] or row.get('AuthMethod', '-')}"
        return f"{login['Name']} ({person})" if login.get("Name") else person
    return ""


@token.command("read")
@click.argument("accessor", default="self")
@api_options
@takes_format
def token_read(api: ApiClient, form: str, accessor: str) -> None:
    """Show the token with the id ACCESSOR. The default is the token that this command uses."""
    _show_token(form, api.get(f"/v1/acl/token/{accessor}"))


@token.command("update")
@click.argument("accessor")
@new_description
@grant_options("policy", "role", "service_identity")
@enforced_option
@api_options
@takes_format
def token_update(api: ApiClient, form: str, accessor: str, description: str | None, **grants: Any) -> None:
    """Change the given fields of a token, and keep the others. Its secret and its lifetime never change."""
    row: Token = update(api, "token", accessor, {"Description": description}, **grants)
    _show_token(form, row | {"SecretID": "<hidden>"})


@token.command("delete")
@click.argument("accessor", required=False)
@_subject_options
@credentials_option
@click.option(
    "--everything",
    is_flag=True,
    allow_from_autoenv=False,
    help="Also revoke credentials and sessions, block imported tokens, and fail if any access survives.",
)
@accept_option(
    lambda value: "" if value in ACCEPTABLE else id_error(value),
    f"Or let --everything accept that this survives: {', '.join(ACCEPTABLE)}. Repeat it for several.",
)
@enforced_option
@api_list_options
@takes_format
def token_delete(
    api: list[ApiClient],
    form: str,
    accessor: str | None,
    subject: str | None,
    issuer: str | None,
    revokes: bool | None,
    everything: bool,
    accept: tuple[str, ...],
) -> None:
    """Delete a token, and revoke what it has obtained.

    While instances or certificates depend on the token, the command names them and deletes nothing, unless a
    flag decides. An instance whose service is on its machine's allowlist depends on no token. A token that
    has expired or logged out can be revoked too. If the token is shared, the command fails unless each peer
    confirms the deletion.

    To revoke a person in all clusters, and learn what survives:

    \b
      weft acl token delete --subject ada --everything --cluster east,west

    With several clusters, --revoke-credentials implies --everything.
    """
    holder = parse_holder(accessor, subject, issuer)
    if everything and revokes is False:
        raise click.UsageError("--everything revokes the credentials; leave out --keep-credentials")
    if everything or (revokes and len(api) > 1):
        revoke_everything(api, holder, accept, form)
    elif set(accept).intersection(ACCEPTABLE) or len(api) > 1:
        raise click.UsageError("--accept KIND and several clusters need --everything")
    else:
        delete_tokens(api[0], holder, *_select_tokens(api[0], holder), form, revokes, accept)


@token.command("block")
@click.argument("accessor", required=False)
@_subject_options
@enforced_option
@api_options
@takes_format
def token_block(
    api: ApiClient, form: str, accessor: str | None, subject: str | None, issuer: str | None
) -> None:
    """Block an imported token in this cluster. This works even if its home cluster is unreachable."""
    rows = [
        row for row in _select_tokens(api, parse_holder(accessor, subject, issuer))[0] if "Ended" not in row
    ]
    blocked = [row["AccessorID"] for row in rows if accessor or "Home" in row]
    for accessor_id in blocked:
        write(api, "PUT", f"/v1/acl/block/{accessor_id}")
    show_result(form, {"Blocked": blocked}, *(f"Blocked: token {accessor_id}" for accessor_id in blocked))
    if len(blocked) < len(rows):
        raise click.ClickException(f"{subject} still has tokens of this cluster; see: weft acl token delete")


@token.command("unblock")
@click.argument("accessor", required=False)
@_subject_options
@api_options
@takes_format
def token_unblock(
    api: ApiClient, form: str, accessor: str | None, subject: str | None, issuer: str | None
) -> None:
    """Let a blocked token work again."""
    rows, _ = _select_tokens(api, parse_holder(accessor, subject, issuer))
    blocked = [row["AccessorID"] for row in rows if accessor or row.get("Blocked")]
    for accessor_id in blocked:
        api.call("DELETE", f"/v1/acl/block/{accessor_id}")
    lines = [f"Unblocked: token {accessor_id}" for accessor_id in blocked] or [
        f"No token of {subject} is blocked."
    ]
    show_result(form, {"Unblocked": blocked}, *lines)


def _select_tokens(api: ApiClient, holder: Holder) -> tuple[list[HeldToken], Holdings]:
    """Returns the tokens to delete, and the server's list of what was obtained with them.

    The tokens are either all those of one person, or the one named token, which may be deleted already.
    """
    holdings = fetch_holdings(api, holder)
    rows = holdings["Tokens"]
    if holder.accessor:
        bare = bare_token(holder.accessor)
        named = next((row for row in rows if row["AccessorID"] == holder.accessor), bare)
        named.pop("Ended", None)  # the server answers for a token that is gone
        return [named], holdings
    _warn_of_nameless_logins(holdings)
    if not rows:
        raise click.ClickException(_no_match(holder.subject))
    require_one_issuer(rows)
    return rows, holdings


@command.group()
def policy() -> None:
    """Manage policies, which are named sets of rules."""


@policy.command("create")
@click.argument("name")
@click.option(
    "--rules",
    default="",
    metavar="TEXT",
    help='The rules in HCL or JSON, such as `key_prefix "a/" { policy = "read" }`.',
)
@_rules_file_option
@description_option
@enforced_option
@api_options
@takes_format
def policy_create(
    api: ApiClient, form: str, name: str, rules: str, rules_file: str, description: str
) -> None:
    """Create the policy NAME. A repeat changes nothing, and exits with 0."""
    if bool(rules) == bool(rules_file):
        raise click.UsageError("specify exactly one of --rules and --rules-file")
    text = read_text_or_stdin(rules_file, "--rules-file", 4 * TEXT_CHARS_MAX) if rules_file else rules
    body = {"Name": name, "Description": description, "Rules": text}
    stored = find_by_name(api, "policy", name)
    is_equal = has_fields(stored, body) and not stored.get("Datacenters")
    with errors_in_file(rules_file):
        row, is_new = create_once(api, "policy", body, stored, is_equal)
    _show_policy(form, row)
    if not is_new:
        say(UNCHANGED, err=form == "json")


@policy.command("list")
@api_options
@takes_format
def policy_list(api: ApiClient, form: str) -> None:
    """List all policies, the built-in ones first."""
    rows: list[Policy] = api.get("/v1/acl/policies")
    shown = [(row["Name"], row["Description"], row["ID"]) for row in rows]
    show(form, rows, ("Name", "Description", "ID"), shown, "no policies")


@policy.command("read")
@click.argument("name")
@api_options
@takes_format
def policy_read(api: ApiClient, form: str, name: str) -> None:
    """Show the policy NAME with its rules."""
    _show_policy(form, fetch_by_name(api, "policy", name))


@policy.command("update")
@click.argument("name")
@click.option("--rules", metavar="TEXT", help="Replace all rules by this HCL or JSON.")
@_rules_file_option
@new_name
@new_description
@enforced_option
@api_options
@takes_format
def policy_update(
    api: ApiClient,
    form: str,
    name: str,
    rules: str | None,
    rules_file: str,
    renamed: str | None,
    description: str | None,
) -> None:
    """Change the given fields of the policy NAME, and keep the others. Its tokens get the new rules."""
    if rules is not None and rules_file:
        raise click.UsageError("specify exactly one of --rules and --rules-file")
    text = read_text_or_stdin(rules_file, "--rules-file", 4 * TEXT_CHARS_MAX) if rules_file else rules
    if rules_file and not (text and text.strip()):
        raise click.UsageError("--rules-file is empty; to remove all rules, pass --rules ''")
    fields = {"Name": renamed, "Description": description, "Rules": text}
    with errors_in_file(rules_file):
        _show_policy(form, update(api, "policy", name, fields))


@policy.command("delete")
@click.argument("name")
@yes_option
@enforced_option
@api_options
@takes_format
def policy_delete(api: ApiClient, form: str, name: str, yes: bool) -> None:
    """Delete the policy NAME. Its tokens lose its permissions."""
    delete_by_name(api, form, "policy", name, yes=yes)


def _show_token(form: str, row: Token) -> None:
    facts = [
        ("AccessorID", row["AccessorID"]),
        ("SecretID", row["SecretID"]),
        ("Description", row["Description"] or "-"),
        ("Grants", format_grants(row, row["Roles"])),
        ("Expires", row.get("ExpirationTime", "never")),
        *([("Login", _format_login(row))] if _format_login(row) else []),
        *sharing_rows(row),
        *([("Blocked", "yes")] if row.get("Blocked") else []),
    ]
    show(form, row, ("Token", ""), facts)


def _show_policy(form: str, row: Policy) -> None:
    if form == "json":
        show_result(form, row, "")
        return
    show(form, row, ("Policy", ""), [("Name", row["Name"]), ("ID", row["ID"])])
    show_text(row["Rules"])
