"""After a deny, or the deletion of an allow: names the calls that other intentions still allow."""

import shlex
from collections.abc import Sequence

import click

from weft.answers.intentions import RemainingAccess
from weft.api_client.client import ApiClient
from weft.kernel.errors import WeftError
from weft.protocol.peers import split_source

from ..client.enforcement import warn_unenforced
from ..views.output import say


def report_after_deny(api: ApiClient, source: str, destination: str, ports: Sequence[str]) -> None:
    """Raises ClickException if an intention of a higher precedence still lets a named caller in.

    A deny for `*` is a default, to which other intentions are the exceptions.
    """
    name, _, group = split_source(source)
    if name != "*" and not group and destination != "*":
        return  # nothing outranks it
    try:
        remaining = _fetch_remaining(api, source, destination, ports)
    except WeftError as error:
        if name != "*":
            warn_unenforced(api, f"cannot tell whether another intention outranks the deny: {error}")
        return
    if remaining and name == "*":
        say(f"note: more exact intentions outrank this deny, so {remaining}", err=True)
    elif remaining:
        caller = "CALLER" if group else shlex.quote(source)
        raise click.ClickException(
            f"the deny is stored, but {remaining}, because a more exact intention outranks it; "
            f"for each, run: weft intention create --deny {caller} NAME"
        )


def report_after_delete(api: ApiClient, source: str, destination: str) -> None:
    """Only warns, because a redundant allow is also deleted to tidy up."""
    try:
        remaining = _fetch_remaining(api, source, destination, ())
    except WeftError as error:
        say(f"warning: cannot tell whether these calls are still allowed: {error}", err=True)
        return
    if remaining:
        is_exact = "*" not in (split_source(source)[0], destination)
        pair = shlex.join((source, destination)) if is_exact else "SOURCE DESTINATION"
        say(f"warning: {remaining}; to end that, run: weft intention create --deny {pair}", err=True)


def _fetch_remaining(api: ApiClient, source: str, destination: str, ports: Sequence[str]) -> str:
    answer: RemainingAccess = api.get(
        "/v1/mesh/remaining-access", source=source, destination=destination, port=tuple(ports)
    )
    return answer["Text"]
