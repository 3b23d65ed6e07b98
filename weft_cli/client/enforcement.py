"""After a command has taken access away: waits until that is enforced, and fails where it is not."""

import functools
import sys
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast
from urllib.parse import parse_qs, urlencode

import click

from weft.answers.intentions import Enforcement
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.errors import WeftError

from ..views.output import say
from ..views.progress import working

REQUIRED_WAIT_S = 10.0  # a proxy that changes its server is back by then
PAUSE_S = 0.25
TIMEOUT_S = 12.0  # of one request, for which the servers may wait 6 s
LOOKUP_S = 2.0  # for the question before a deregistration, which must work in an outage too
NAMED_MAX = 20
REMEDIES_MAX = 3
ROUTE = "/v1/mesh/enforcement"
_HELP = f"Exit 6 if a loss of access is not confirmed everywhere within {REQUIRED_WAIT_S:g} s.  [default: on]"
_ANY_REMEDY = "weft operator remove-agent NODE, or weft services deregister ID"
_KEY = "weft.enforcement"


class NotConfirmed(click.ClickException):
    """The change is stored, but some place may still grant what it takes away."""

    exit_code = 6


@dataclass(slots=True)
class _Outcome:
    """What one command has found. `is_required` is its flag, or None if it has none."""

    is_required: bool | None = None
    is_unconfirmed: bool = False
    has_remaining_access: bool = False
    remedies: dict[str, None] = field(default_factory=dict)
    expected: dict[ApiClient, dict[str, None]] = field(default_factory=dict)  # the queries still to ask

    def raise_unless_done(self) -> None:
        if self.is_required is False:
            return
        if self.has_remaining_access:
            raise click.ClickException("the change is stored, but access may remain; see above")
        if self.is_unconfirmed:
            text = "stored, but not confirmed; fix what is named above, or pass --no-require-enforced"
            if remedies := "; ".join(list(self.remedies)[:REMEDIES_MAX]):
                text += f". To remove what is gone for good: {remedies}"
            raise NotConfirmed(text)


def _outcome() -> _Outcome:
    outcome: _Outcome = click.get_current_context().meta.setdefault(_KEY, _Outcome())
    return outcome


def enforced_option[F: Callable[..., Any]](command: F) -> F:
    """Makes the command await what it has passed to `expect`, and fail at its end unless that holds."""

    @functools.wraps(command)
    def run(*arguments: Any, require_enforced: bool | None, **options: Any) -> None:
        outcome = _Outcome(require_enforced)
        click.get_current_context().meta[_KEY] = outcome
        try:
            command(*arguments, **options)
        except click.exceptions.Exit as ended:
            if ended.exit_code:
                raise
        finally:
            if not isinstance(sys.exception(), KeyboardInterrupt | click.Abort):
                for api in list(outcome.expected):
                    confirm_enforced(api)
        outcome.raise_unless_done()

    return cast(F, click.option("--require-enforced/--no-require-enforced", default=None, help=_HELP)(run))


def expect(api: ApiClient, *queries: str) -> None:
    """Adds queries of ROUTE that must name no place before the command succeeds."""
    if queries:
        _outcome().expected.setdefault(api, {}).update(dict.fromkeys(queries))


def deregistration_query(api: ApiClient, service_id: str) -> str:
    """Call it beforehand. Only for an instance whose proxy still runs, or with --require-enforced, must other
    proxies confirm the revocation. Otherwise one dead machine would fail each routine deregistration."""
    is_needed = _outcome().is_required is not None or may_proxy_run(api, service_id)
    return urlencode({"deregistered": service_id} | ({"revocations": ""} if is_needed else {}))


def may_proxy_run(api: ApiClient, service_id: str) -> bool:
    """Returns False only if the servers say that the instance's proxy has stopped."""
    with suppress(WeftError):
        answer: Enforcement = api.fresh_copy(LOOKUP_S).call("GET", ROUTE, {"deregistered": service_id})
        return answer.get("IsRunning", True)
    return True


def warn_unenforced(api: ApiClient, text: str) -> None:
    """Names a place that has not confirmed. The command then exits with 6."""
    say(f"warning: {_where(api)}{text}", err=True)
    _outcome().is_unconfirmed = True


def warn_remaining(api: ApiClient, text: str) -> None:
    """Names access that no confirmation will end. The command then exits with 1."""
    say(f"warning: {_where(api)}{text}", err=True)
    _outcome().has_remaining_access = True


@working("Waiting until the change is enforced everywhere")
def confirm_enforced(api: ApiClient, is_wanted: Callable[[str], bool] = bool) -> list[str]:
    """Waits for the places that must enforce what the command has taken away so far. Warns of each that does
    not confirm it, and returns those warnings. It prints only to stderr, and never raises."""
    outcome = _outcome()
    ends = time.monotonic() + (0 if outcome.is_required is False else REQUIRED_WAIT_S)
    warnings = dict[str, None]()
    for query in filter(is_wanted, outcome.expected.pop(api, ())):
        report = _ask(api, query)
        while report.may_change and time.monotonic() < ends:
            time.sleep(PAUSE_S)
            report = _ask(api, query)
        warnings |= dict.fromkeys(report.warnings)
        outcome.remedies |= dict.fromkeys(report.remedies)
        if report.peers:
            told = f"the servers of {', '.join(report.peers)} have the revocations"
            say(f"note: {_where(api)}{told}; `weft proxies` there shows whether their proxies do", err=True)
        if not report.warnings and (sharing := parse_qs(query).get("shared-with")):
            rest = "Credentials that were obtained there keep working; see: weft acl token delete --help"
            say(f"Confirmed by {', '.join(sharing)}. {rest}", err=True)
        if report.warnings and time.monotonic() >= ends + REQUIRED_WAIT_S:
            break  # each further query may take seconds, and the command fails anyway
    for text in warnings:
        warn_unenforced(api, text)
    return list(warnings)


def ask_once(api: ApiClient, query: str) -> Enforcement:
    answer: Enforcement = api.fresh_copy(TIMEOUT_S).call(
        "GET", ROUTE, parse_qs(query, keep_blank_values=True)
    )
    return answer


def _where(api: ApiClient) -> str:
    return f"in {api.cluster}: " if api.cluster else ""


class _Report(NamedTuple):
    warnings: list[str]
    may_change: bool
    remedies: Collection[str] = ()
    peers: Collection[str] = ()  # those that have the revocations


def _ask(api: ApiClient, query: str) -> _Report:
    try:
        answer = ask_once(api, query)
    except WeftError as error:
        is_final = isinstance(error, ApiError) and error.status < 429
        return _Report([f"cannot tell whether the change is enforced: {error}"], not is_final)
    places = answer["Unconfirmed"]
    lines = [f"not confirmed by {row['Kind']} {row['Name']}: {row['Reason']}" for row in places[:NAMED_MAX]]
    if len(places) > NAMED_MAX:
        lines.append(f"not confirmed by {len(places) - NAMED_MAX} more; see: weft proxies{api.cluster_flag}")
    if answer["HasHidden"]:
        lines.append("not confirmed in places that the token may not read")
    remedies = [f"{remedy}{api.cluster_flag}" for row in places if (remedy := row.get("Remedy"))]
    if not remedies and (answer["HasHidden"] or any(row["Kind"] != "peer" for row in places)):
        remedies = [_ANY_REMEDY]
    return _Report(lines, bool(lines), remedies, answer["Peers"])
