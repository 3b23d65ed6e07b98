"""Sends a command's API writes that may change access, and prints their warnings and effects.

The server says what each write does, and who must confirm that.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import urlencode

import click

from weft.answers.config import Reviewed
from weft.api_client.client import ApiClient, ApiError

from ..views.output import UNCHANGED, say, show_result
from .enforcement import ask_once, expect


def write(
    api: ApiClient,
    method: str,
    path: str,
    query: Mapping[str, Any] | None = None,
    body: object = None,
    *,
    raw: bytes | None = None,
    is_quiet: bool = False,
    warned: Collection[str] = (),
) -> Reviewed:
    """Prints the write's warnings and effect, unless it `is_quiet`. Raises ApiError, Unavailable.

    `warned` are the warnings that the user has seen. The command needs `enforced_option`, which awaits the
    confirmations at its end.
    """
    answer = api.call(method, path, {**(query or {}), "effect": ""}, body, raw=raw)
    is_reviewed = isinstance(answer, dict) and "Effect" in answer
    reviewed: Reviewed = answer if is_reviewed else _unreviewed(path, answer)
    effect = reviewed["Effect"]
    if not is_quiet:
        api.print_warnings(but=warned)
        for text in effect["Weakens"]:
            if text not in api.warnings:
                say(f"warning: {text}", err=True)
        if click.get_current_context().params.get("form") != "json":
            # The commands of intentions judge what remains on their own, for their exit code.
            remains = () if path.startswith("/v1/connect/") else effect.get("Remains", ())
            for text in (*effect["Grants"], *effect["Takes"], *effect["Ends"], *remains):
                say(f"note: {text}", err=True)
    expect(api, *effect["Confirm"])
    return reviewed


def _unreviewed(path: str, result: object) -> Reviewed:
    """Without an effect from the server, anything may be lost."""
    is_of_entries = path.startswith(("/v1/config", "/v1/connect/", "/v1/mesh/"))
    confirm = ["service=*" if is_of_entries else "revocations&tokens"]
    return {
        "Result": result,
        "Changed": True,
        "Effect": {"Weakens": [], "Grants": [], "Takes": [], "Ends": [], "Confirm": confirm},
    }


def repeat(api: ApiClient, kind: str, name: str, **query: str) -> None:
    """Makes the command await the confirmations of an object's last write again."""
    expect(api, urlencode({"entry": f"{kind}/{name}", **query}))


def was_deleted(api: ApiClient, kind: str, name: str, **query: str) -> bool:
    """Whether the servers remember the deletion of an object that is not there. If so, it is repeated."""
    with suppress(ApiError):
        if ask_once(api, urlencode({"entry": f"{kind}/{name}", **query})).get("IsDeleted"):
            repeat(api, kind, name, **query)
            return True
    return False


def show_write(form: str, document: object, *lines: str, has_changed: bool) -> None:
    """Prints the result of a write, and the line `unchanged` for a repeat. With JSON, that goes to stderr."""
    show_result(form, document, *lines)
    if not has_changed:
        say(UNCHANGED, err=form == "json")


def create_once(
    api: ApiClient, kind: str, body: Mapping[str, Any], stored: Any, is_equal: bool
) -> tuple[Any, bool]:
    """Creates an ACL object unless an equal one is `stored`. Returns the object, and whether it is new."""
    if stored and is_equal:
        repeat(api, kind, stored.get("ID") or stored["Name"])
        return stored, False
    return api.write("PUT", f"/v1/acl/{kind}", None, body), True
