"""Warns of rules that match no observed gRPC method, and of retry policies that never fire for gRPC."""

from collections.abc import Iterator
from difflib import SequenceMatcher
from typing import NamedTuple

from weft.kernel.grpc_status import STATUSES
from weft.kernel.steps import Steps
from weft.proxy_rules.matches import matches_path

from ...config_entries.entry import Entry
from ...config_entries.ingress_routes import HttpRoute
from ...config_entries.routing import ServiceRouter
from ...mesh.ports import protocol_of
from .evidence import Evidence
from .record import HEALTH, REFLECTION
from .rules import Rule, rules_of, rules_of_part

UNMATCHED_MAX = 20  # for one entry; each is compared with up to thousands of methods
COMPARED_CHARS_MAX = 200  # of a rule's path; no method is longer
_ON_HTTP = ("5xx", "gateway-error", "retriable-4xx")
_ON_GRPC = frozenset(status.lower().replace("_", "-") for status in STATUSES)


class Remark(NamedTuple):
    place: str
    text: str
    fails_open: bool = False  # no failed call will reveal the mistake


def method_warnings(evidence: Evidence, old: Entry | None, new: Entry) -> Steps[list[Remark]]:
    """Returns warnings for new rules that match no observed method, and for retries that ignore gRPC.

    It skips the rules that `old` has too, because a deny that works keeps its method out of the record.
    """
    remarks = list[Remark]()
    added = yield from new_rules(old, new)
    for rule in sorted(added, key=lambda rule: rule.action != "deny"):
        if len(remarks) < UNMATCHED_MAX and (text := (yield from explain_unmatched(evidence, rule))):
            remarks.append(Remark(rule.place, text, fails_open=rule.action == "deny"))
        yield
    for retries in _retries_of(new):
        if text := _explain_idle_retries(evidence, new.name, retries):
            remarks.append(Remark(retries.place, text))
        yield
    return remarks


def new_rules(old: Entry | None, new: Entry) -> Steps[list[Rule]]:
    known = set[Rule]()
    added = []
    if old:
        for rule in rules_of(old):
            known.add(rule)
            yield
    for rule in rules_of(new):
        if rule not in known:
            added.append(rule)
        yield
    return added


def explain_unmatched(evidence: Evidence, rule: Rule) -> Steps[str]:
    """Returns a warning that the rule's path matches no observed gRPC method, naming the nearest one.

    Returns "" if the path matches a method of any caller, or if too little was recorded to be sure.
    """
    if not rule.path or rule.rewrites:
        return ""
    seen = evidence.seen_by(rule)
    if not (seen.methods and (rule.is_grpc or seen.is_complete)):
        return ""
    if any(matches_path(rule.http, f"/{method}") for method in (*seen.methods, *HEALTH, *REFLECTION)):
        return ""
    if any(
        matches_path(rule.http, f"/{method}") for method in (yield from evidence.methods_of_stand_ins(rule))
    ):
        return ""
    written = rule.path.replace("[^/]+", "*").removeprefix("/") if rule.is_grpc else rule.path
    nearest = yield from _find_nearest(written[:COMPARED_CHARS_MAX], seen.methods)
    gap = "" if seen.is_complete else " (some calls have no known method)"
    return f"{written} matches no gRPC method that was seen{gap}; the nearest is {nearest}"


def _find_nearest(written: str, methods: list[str]) -> Steps[str]:
    """Returns the method whose name is most similar to `written`.

    It prefers a method that contains the text, because a long package name is often left out.
    """
    text = written.lower().lstrip("*/")
    matcher = SequenceMatcher(b=text)
    scores = {}
    for method in methods:
        matcher.set_seq1(method.lower())
        scores[method] = text in method.lower(), matcher.ratio()
        yield
    return max(scores, key=scores.__getitem__)


class _Retries(NamedTuple):
    place: str
    on: tuple[str, ...]
    status_codes: tuple[int, ...]
    route: object
    port: str


def _retries_of(entry: Entry) -> Iterator[_Retries]:
    if isinstance(entry, ServiceRouter):
        for at, route in enumerate(entry.routes):
            if to := route.destination:
                place = f"Routes[{at}].Destination"
                yield _Retries(place, to.retry_on, to.retry_on_status_codes, route, route.port)
    if isinstance(entry, HttpRoute):
        for at, rule in enumerate(entry.rules):
            if rule.services and (retry := rule.settings.retry):
                yield _Retries(f"Rules[{at}]", retry.on, retry.on_status_codes, rule, rule.services[0].port)


def _explain_idle_retries(evidence: Evidence, service: str, retries: _Retries) -> str:
    on_http = ", ".join(
        (*(condition for condition in retries.on if condition in _ON_HTTP), *map(str, retries.status_codes))
    )
    if not on_http or _ON_GRPC.intersection(retries.on):
        return ""
    if not any(
        _takes_grpc(evidence, rule, retries.port) for rule in rules_of_part(service, "", retries.route)
    ):
        return ""
    return f'a retry on {on_http} never fires for a gRPC status; add "unavailable" to RetryOn'


def _takes_grpc(evidence: Evidence, rule: Rule, port: str) -> bool:
    declared = {
        protocol_of(evidence.after, service, port) for service in filter(evidence.may_read, rule.services)
    }
    return rule.is_grpc or declared == {"grpc"} or evidence.seen_by(rule).is_complete
