"""Describes the health of the calls between services, and the rule behind it, for the traffic endpoints.

It shows only what the request's token may read.
"""

from collections.abc import Sequence

from weft.answers import traffic as answers

from ...acl.access import Access
from ...acl.authorizer import ANY
from ...catalog.tables.changes import REVISIONS_BY_ENTRY
from ...catalog.tables.intentions import SERVICE_INTENTIONS
from ...measurements.flows import Figures, Flow
from ...measurements.verdict import Cause, Health, explain_health, health_of
from ..connect.config_permission import may_access
from .traffic_view import TrafficView

MISSING_REPORTS = "reports are missing for this time"
_NAMELESS = "", ANY  # the ends of the default and of a wildcard intention


def render_verdict(
    view: TrafficView, flows: Sequence[Flow], total: Figures, health: Health
) -> answers.Verdict:
    """`flows` are those that the token sees as one, and `health` is that of the first, which is the worst.

    The words count only the `total`, because the figures of one hidden service are as secret as its name.
    """
    flow = flows[0]
    rule = view.judge.find_cause(flow, health)
    is_allowed = rule is not None and rule.action == "allow"
    if rule is not None and not _may_read_rule(view, rule, flow):
        rule = None
    missing = filter(view.may_read, view.judge.dead_ends(flow))
    details = [
        f"{service} has no instance: its last one has left, or none has registered" for service in missing
    ]
    if view.judge.fails_checks(flow):
        details.append("every instance fails the caller's health check")
    target = flow.arrivals[0][0]
    if health is Health.DENIED and target != flow.destination and view.may_read(target):
        details.append(f"a route leads to {target}")
    if health is Health.UNKNOWN:
        details.append(MISSING_REPORTS)
    if len(flows) > 1 and health < Health.OK and health is not health_of(total):
        details.append("the state is that of the worst hidden service")
    forbidden = sum(map(view.forbidden, flows))
    why = explain_health(total, health, rule, is_allowed=is_allowed, forbidden=forbidden)
    return {
        "State": health.label,
        "Why": "; ".join((why, *details)),
        "Rule": _render_rule(view, rule) if rule else None,
    }


def _may_read_rule(view: TrafficView, rule: Cause, flow: Flow) -> bool:
    """Whether the token may see the intention or other policy that decided a call. As in `intentions/match`,
    the right to read a service's intentions covers matching wildcard intentions.

    At a hidden end, only a wildcard or the default shows. A name would tell whose calls the figures count.
    """
    reads_service = view.may_read(rule.service)
    if not rule.action:
        return reads_service
    if not view.may_read(flow.source) and rule.source not in _NAMELESS:
        return False
    if not reads_service and rule.destination not in _NAMELESS:
        return False
    return view.call.caller.may.allows_intention(rule.service if reads_service else ANY, Access.READ)


def _render_rule(view: TrafficView, rule: Cause) -> answers.DecidingRule:
    shown: answers.DecidingRule = {
        "Kind": rule.kind,
        "Name": rule.name,
        "Source": rule.source,
        "Destination": rule.destination if rule.action else rule.service,
        "Action": rule.action,
    }
    if number := _change_behind(view, rule):
        shown["Change"] = number
    return shown


def _change_behind(view: TrafficView, rule: Cause) -> int:
    """Returns the last change of a past rule's entry before its time, or 0 if the token can read none."""
    if not rule.last_change or rule.kind == "default":
        return 0
    key = (SERVICE_INTENTIONS, rule.destination) if rule.action else (rule.kind, rule.name)
    if not may_access(view.call.caller.may, *key, Access.READ):
        return 0
    revisions = view.state[REVISIONS_BY_ENTRY].prefix(key)
    numbers = (revision.number for revision in revisions if revision.source in ("", rule.source))
    return max((number for number in numbers if number <= rule.last_change), default=0)
