"""After a command has taken access away: waits briefly until that is enforced, and says where it is not."""

import functools
import time
from collections.abc import Callable, Collection, Iterable
from typing import Any, NamedTuple, TypeVar, cast

import click

from weft.answers.intentions import Enforcement
from weft.kernel.errors import WeftError

from ..views.output import say
from .api import ApiClient, ApiError

REQUIRED_WAIT_S = 10.0  # with the flag; a proxy that changes its server is back by then
SYNC_WAIT_S = 2.0  # for an agent to tell the servers of a deregistration
PAUSE_S = 0.25
TIMEOUT_S = 12.0  # of one request, for which the servers may wait 6 s
NAMED_MAX = 20
SERVICES_MAX = 50  # a change of more services is checked at all proxies
_HELP = f"Exit 1 unless all who must enforce the change confirm it within {REQUIRED_WAIT_S:g} s."
_REQUIRED_KEY = "weft.require_enforced"
_ENDS_KEY = "weft.enforced_by"
_WARNED_KEY = "weft.unenforced"
# The kinds of config entries that decide on access: to the service of their name, and to any service.
_OF_ONE_SERVICE = ("service-intentions", "default-intention", "service-defaults")
_OF_ALL_SERVICES = (
    *("jwt-provider", "sameness-group", "exported-services", "egress", "terminating-gateway"),
    *("ingress-gateway", "api-gateway", "http-route", "tcp-route"),
)

F = TypeVar("F", bound=Callable[..., Any])


def enforced_option(command: F) -> F:
    """Adds --require-enforced: after all its work, the command fails if it has called `warn_unenforced`."""

    @functools.wraps(command)
    def run(*arguments: Any, require_enforced: bool, **options: Any) -> None:
        meta = click.get_current_context().meta
        meta[_REQUIRED_KEY] = require_enforced
        try:
            command(*arguments, **options)
        except click.exceptions.Exit as ended:
            if ended.exit_code:
                raise
        if require_enforced and meta.get(_WARNED_KEY):
            raise click.ClickException("the change stays, but is not confirmed everywhere; see above")

    return cast(F, click.option("--require-enforced", is_flag=True, help=_HELP)(run))


class Loss(NamedTuple):
    """What a command has taken away: access to `services` (`*` is all), certificates, or tokens' rights.
    `deregistered` is the id of an instance that the command has removed at its agent."""

    services: Collection[str] = ()
    revocations: bool = False
    tokens: bool = False
    deregistered: str = ""


def loss_by_entries(entries: Iterable[tuple[str, str]]) -> Loss:
    """Returns what may be lost by a change of the config entries with these kinds and names."""
    kinds = (*_OF_ONE_SERVICE, *_OF_ALL_SERVICES)
    services = {name if kind in _OF_ONE_SERVICE else "*" for kind, name in entries if kind in kinds}
    return Loss(services if len(services) <= SERVICES_MAX else ("*",))


def warn_unenforced(api: ApiClient, text: str) -> None:
    """Says where access may remain. With --require-enforced, the command then fails."""
    say(f"warning: {_where(api)}{text}", err=True)
    click.get_current_context().meta[_WARNED_KEY] = True


def confirm_enforced(api: ApiClient, loss: Loss) -> list[str]:
    """Warns of each place that has not confirmed the loss, and returns those warnings.

    It prints only to stderr, and never raises. Several calls of one command share the flag's waiting time.
    """
    if not any(loss):
        return []
    meta = click.get_current_context().meta
    is_required = meta.get(_REQUIRED_KEY, False)
    now = time.monotonic()
    ends = meta.setdefault(_ENDS_KEY, now + REQUIRED_WAIT_S) if is_required else now + SYNC_WAIT_S
    while True:
        warnings, peers, may_change = _ask(api, loss, is_required=is_required)
        if not may_change or time.monotonic() >= ends:
            break
        time.sleep(PAUSE_S)
    for text in warnings:
        warn_unenforced(api, text)
    if peers:
        told = f"the servers of {', '.join(peers)} have the revocations"
        say(f"note: {_where(api)}{told}; `weft proxies` there shows whether their proxies do", err=True)
    return warnings


def _where(api: ApiClient) -> str:
    return f"in {api.cluster}: " if api.cluster else ""


def _ask(api: ApiClient, loss: Loss, *, is_required: bool) -> tuple[list[str], list[str], bool]:
    """Returns the warnings, the peers that have the revocations, and whether to ask again."""
    query = {
        "service": tuple(sorted(loss.services)),
        "revocations": ("",) * loss.revocations,
        "tokens": ("",) * loss.tokens,
        "deregistered": loss.deregistered or (),
    }
    try:
        answer: Enforcement = api.fresh_copy(TIMEOUT_S).call("GET", "/v1/mesh/enforcement", query)
    except WeftError as error:
        is_final = isinstance(error, ApiError) and error.status < 429
        return [f"cannot tell whether the change is enforced: {error}"], [], is_required and not is_final
    places = answer["Unconfirmed"]
    lines = [f"not confirmed by {row['Kind']} {row['Name']}: {row['Reason']}" for row in places[:NAMED_MAX]]
    if len(places) > NAMED_MAX:
        lines.append(f"not confirmed by {len(places) - NAMED_MAX} more; see: weft proxies{api.cluster_flag}")
    if answer["HasHidden"]:
        lines.append("not confirmed in places that the token may not read")
    # An agent confirms nothing. One that was cut off just now shows only when its lease has run out.
    may_change = bool(lines or answer.get("HasAgents")) if is_required else answer["IsRegistered"]
    return lines, answer["Peers"], may_change
