"""Names the remembered plaintext callers of permissive services, as far as the token may read them."""

from collections.abc import Iterable
from operator import attrgetter

from weft.answers import config as answers
from weft.kernel.steps import Steps
from weft.kernel.timestamps import rfc3339_ms

from ...acl.authorizer import Authorizer
from ...catalog.state import State
from ...catalog.tables.seen_calls import RETENTION_DAYS, SEEN_PLAINTEXT, SeenCall
from ...changes.access.finding import AccessFinding, Level, States, format_findings
from ...changes.impact import cut_plaintext_calls
from ...changes.warnings import PlanWarning
from ...config_entries.service_defaults import ServiceDefaults
from ...discovery_chain.chain import EntryKey
from ...mesh.permissive import permissive_services
from .views import caller_name

_CALLERS = f"plaintext callers of the last {RETENTION_DAYS} days:"


def closing_warnings(may: Authorizer, states: States, keys: Iterable[EntryKey]) -> Steps[list[str]]:
    """Returns the warning of a write that has closed services with such callers."""
    return (yield from _describe(may, f"this cuts off {_CALLERS}", cut_plaintext_calls(*states, keys)))


def open_service_notes(may: Authorizer, state: State) -> Steps[list[answers.Finding]]:
    """Returns a note for each permissive service with such callers."""
    notes: list[answers.Finding] = []
    for service in permissive_services(state):
        calls = state[SEEN_PLAINTEXT].prefix((service,))
        for text in (yield from _describe(may, f"`strict` would cut off {_CALLERS}", calls)):
            notes.append(PlanWarning((ServiceDefaults.KIND, service), "MutualTLSMode", text).document)
    return notes


def _describe(may: Authorizer, text: str, calls: Iterable[SeenCall]) -> Steps[list[str]]:
    """Names the latest callers first, since earlier ones may have moved into the mesh."""
    findings = []
    for call in sorted(calls, key=attrgetter("last_ms"), reverse=True):
        if source := caller_name(may, call.source, call.destination):
            subject = f"{source} → {call.destination} on {rfc3339_ms(call.last_ms)[:10]}"
            findings.append(AccessFinding(Level.STRICTER, text, subject))
        yield
    return format_findings(findings, Level.STRICTER)
