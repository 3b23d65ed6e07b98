"""`weft acl token delete` in one cluster: deletes tokens, and revokes or keeps what they have obtained."""

from collections.abc import Sequence
from shlex import quote
from typing import Any

import click

from weft.answers.acl import HeldToken, Holdings
from weft.api_client.client import ApiClient, ApiError, TooOld
from weft.protocol import holders
from weft.protocol.overrides import describe_refusal, override_id

from ..client.holdings import Holder, ending_query
from ..client.writes import show_write, was_deleted, write
from ..views import survivors
from ..views.output import say, show_result

ENDED = "ended, but instances hold credentials from it"


def delete_tokens(
    api: ApiClient,
    holder: Holder,
    rows: list[HeldToken],
    holdings: Holdings,
    form: str,
    revokes: bool | None,
    accept: Sequence[str],
) -> None:
    """Deletes those of `rows` that belong to this cluster. Raises ClickException and WeftError.

    `revokes` is None if the operator has not decided. Then nothing is deleted while instances depend on it.
    """
    accessor, subject, _ = holder
    own = [row for row in rows if accessor or "Home" not in row or "Ended" in row]
    if revokes is None:
        _refuse_if_in_use(own, accept)
    documents = []
    lines = []
    for row in own:
        if subject and "Ended" in row and not row["Credentials"]:
            continue  # there is nothing to delete or revoke
        if subject and "Ended" in row and revokes is False:
            lines.append(f"Token {row['AccessorID']} has {ENDED}. To revoke them, use --revoke-credentials.")
            continue
        try:
            document, output = _delete_token(api, row, revokes, accept)
        except ApiError as refusal:
            if not (refusal.status == 404 and accessor and was_deleted(api, "token", accessor)):
                raise
            show_write(form, {"AccessorID": accessor}, f"Deleted: token {accessor}", has_changed=False)
            return
        documents.append(document)
        lines += output
    if subject and own:
        lines.append(f"{subject} can log in again while a JWT of theirs is valid and matches a binding rule.")
    show_result(form, documents[0] if accessor else documents, *lines)
    _warn_of_survivors(rows, holdings, accessor or f"--subject {quote(subject or '')}")
    if homes := sorted({row["Home"] for row in rows if row not in own and not row["Blocked"]}):
        raise click.ClickException(
            f"{subject} still has tokens from {', '.join(homes)}; delete them there, or see: weft acl token "
            f"block"
        )
    if revokes is not False and "UnrecordedLeaves" in holdings:
        raise click.ClickException(f"the revocation may be incomplete: {holdings['UnrecordedLeaves']}")


def _refuse_if_in_use(rows: list[HeldToken], accept: Sequence[str]) -> None:
    """Refuses as the servers would, but before the first of several tokens is deleted."""
    findings = []
    needed = []
    other_way = ""
    for row in rows:
        own, facts, advice = holders.refusal_of_deletion(
            row["AccessorID"], row["Credentials"], row.get("Agent", "")
        )
        if own and override_id(facts) not in accept:
            findings += own
            needed.append(override_id(facts))
            other_way = advice
    if findings:
        raise click.ClickException(describe_refusal(findings, needed, other_way))


def _delete_token(
    api: ApiClient, row: HeldToken, decision: bool | None, accept: Sequence[str]
) -> tuple[dict[str, Any], list[str]]:
    accessor = row["AccessorID"]
    revokes = decision is not False
    write(api, "DELETE", f"/v1/acl/token/{accessor}", ending_query(decision, accept))
    credentials = holders.from_headers(api.response_headers)
    if credentials is None:
        raise TooOld("the credentials of the deleted token")
    total, names, unlinked = credentials
    lines = [f"Deleted: token {accessor}"]
    if total:
        lines.append("Revoked:" if revokes else "These still hold credentials from it:")
        lines += [f"  {name}" for name in names]
        lines += [f"  and {total - len(names)} more"] if total > len(names) else []
        lines += [] if revokes else [f"To revoke them: weft acl token delete --revoke-credentials {accessor}"]
    if adopted := row.get("Adopted", []):
        lines.append("These belong to their machines, and go on:")
        lines += [f"  {name}" for name in adopted]
        lines.append(
            "If the unit of one still stores this token, run `weft enable` for it before it restarts."
        )
    if unlinked:
        lines.append(f"Credentials from before 0.2.0, whose tokens are not recorded: {unlinked}")
    shown = {"Credentials": total, "Holders": names, "Revoked": revokes, "UnlinkedCredentials": unlinked}
    return {"AccessorID": accessor, **shown, "Adopted": adopted}, lines


def _warn_of_survivors(rows: list[HeldToken], holdings: Holdings, selection: str) -> None:
    remedy = f"weft acl token delete {selection} --everything"
    texts = [survivor.text for survivor in survivors.made_by_holder("", holdings)]
    if count := sum(len(row["Sessions"]) for row in rows):
        texts.append(f"sessions that keep their locks: {count}; to destroy them: {remedy}")
    if peers := [row["Name"] for row in holdings["Peers"] if row["MayHold"]]:
        texts.append(
            f"credentials obtained in {', '.join(peers)} are not listed, and keep working; to revoke them, "
            f"run there: {remedy}"
        )
    for text in texts:
        say(f"warning: {text}", err=True)
