"""Warns when a write of config entries weakens an access control, or has settings without effect.

`/v1/mesh/ignored` lists such settings among the stored entries.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

from weft.answers import config as answers
from weft.kernel.steps import Steps
from weft.protocol.data_planes import Plane
from weft.protocol.features import XDS_FEATURES
from weft.protocol.warning_header import warning_header

from ...acl.access import Access
from ...catalog.state import State
from ...catalog.tables.acl_auth_methods import AUTH_METHODS
from ...catalog.tables.acl_binding_rules import method_rules
from ...catalog.tables.config_entries import CONFIG_ENTRIES
from ...catalog.tables.intentions import WILDCARD
from ...changes import warnings
from ...changes.access.finding import AccessFinding, Level, States, format_findings
from ...changes.ignored import ignored_settings
from ...changes.plan import Plan
from ...config_entries.entry import Entry
from ...config_entries.service_intentions import INTENTION_KINDS, ServiceIntentions
from ...config_entries.shadows import find_shadowed_rules
from ...discovery_chain.chain import EntryKey
from ...errors import NotFound
from ...identity.login_warnings import login_warnings, outliving_tokens, unjudged_warnings
from ...intentions.entry import list_entries
from ...mesh.compile import ProxyCompiler, Settings
from ...mesh.gateways.ingress_status import conditions
from ...mesh.permissive import describe_opening, is_permissive, permissive_services
from ...observe.traffic import compute_in_slices
from .. import review
from ..changes.methods import denial_warnings, rule_warnings
from ..changes.plaintext import closing_warnings, open_service_notes
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.permission import PER_ROW
from ..http.respond import Reply
from ..mesh.ineffective_denies import find_ineffective
from .config_permission import SEES_READABLE, may_access

ROUTES = Routes("config")
GAPS = parameters.flag("gaps", "Also warn of settings that Envoy or proxyless gRPC cannot apply.")
_LOGINS = parameters.flag(
    "logins",
    "With `acl:read`, adds the warnings about auth methods and binding rules. "
    "The server tries each provider for up to 3 s.",
)
PROXIES_MAX = 200  # each takes a few milliseconds to compile
_PLANES = {plane.value: plane for plane in Plane}


async def visible_findings(call: Call, states: States, keys: Collection[EntryKey]) -> list[AccessFinding]:
    return review.visible(call, await review.compare_entries(call, states, keys))


async def write_warnings(
    call: Call, states: States, entries: dict[EntryKey, Entry | None], first: Sequence[str] = ()
) -> dict[str, str]:
    """Returns the response header with the warnings about a write of config entries, beginning with `first`.

    Call this after the commit, so that computing the warnings never delays a new deny rule.
    """
    await review.note_entries(call, states, entries)
    if review.review_of(call).is_asked:
        review.review_of(call).remains = await compute_in_slices(find_ineffective(call, states))
    texts = [*first, *format_findings(await visible_findings(call, states, entries), Level.WARNING)]
    texts += await compute_in_slices(closing_warnings(call.caller.may, states, entries))
    written = list(filter(None, entries.values()))
    ignored = await compute_in_slices(_find_ignored(call, states.after, written))
    unmatched = await compute_in_slices(rule_warnings(call, states, written))
    texts += (f"{warning['Kind']}/{warning['Name']}: {warning['Text']}" for warning in (*ignored, *unmatched))
    ruled = {name for kind, name in entries if kind == ServiceIntentions.KIND}
    texts += await compute_in_slices(denial_warnings(call, states, ruled))
    texts += _bypass_warnings(call, states.after, entries)
    for entry in filter(None, entries.values()):
        unbound = (
            condition
            for condition in conditions(states.after, entry)
            if condition["Reason"] == "FailedToBind"
        )
        texts += (f"{entry.kind}/{entry.name}: {condition['Message']}" for condition in unbound)
    if GAPS.of(call.query):
        texts += await compute_in_slices(xds_gap_warnings(call, states, await xds_proxies(call)))
    return warning_header(texts)


def _bypass_warnings(call: Call, state: State, keys: Collection[EntryKey]) -> list[str]:
    """Names the permissive services among those whose intentions have changed."""
    ruled = {name for kind, name in keys if kind in INTENTION_KINDS}
    services = permissive_services(state) if WILDCARD in ruled else sorted(ruled)
    return [
        describe_opening(service)
        for service in services
        if is_permissive(state, service) and can_read.mesh_service(call.caller.may, service)
    ]


async def plan_warnings(call: Call, plan: Plan, first: Sequence[str] = ()) -> dict[str, str]:
    entries = {edit.key: plan.writes[edit.key].entry for edit in plan.edits}
    return await write_warnings(call, States(plan.before, plan.after), entries, first)


@ROUTES.add("GET /v1/mesh/ignored", PER_ROW, list[answers.Finding], SEES_READABLE, _LOGINS)
async def list_ignored(call: Call) -> Reply:
    """List settings that have no effect.

    It also names each permissive service, and its plaintext callers of the last 32 days.
    """
    state = call.parts.log.view()
    entries = [
        *(row.entry for row in state[CONFIG_ENTRIES].values()),
        *(row.entry for row in list_entries(state).rows),
    ]
    rows = await compute_in_slices(_find_ignored(call, state, entries))
    rows += await compute_in_slices(open_service_notes(call.caller.may, state))
    readable = call.read_filter.filter(
        rows, lambda may, row: may_access(may, row["Kind"], row["Name"], Access.READ)
    )
    wants_logins = _LOGINS.of(call.query) and call.caller.may.allows("acl", "", Access.READ)
    if not wants_logins:
        return call.json(list(readable))
    failures = await call.parts.server.provider_checks.warnings(state[AUTH_METHODS].values())
    return call.json([*await compute_in_slices(_find_login_warnings(state, failures)), *readable])


def _find_login_warnings(state: State, failures: dict[str, str]) -> Steps[list[answers.Finding]]:
    rows = [
        warnings.PlanWarning(("auth-method", name), "", failure).document
        for name, failure in failures.items()
    ]
    for method in state[AUTH_METHODS].values():
        key = "auth-method", method.name
        unjudged = yield from unjudged_warnings(state, method.name, method_rules(state, method))
        texts = (*login_warnings(state, method), *unjudged)
        rows += (warnings.PlanWarning(key, "", text).document for text in texts)
        yield
    for name, text in (yield from outliving_tokens(state)).items():
        rows.append(warnings.PlanWarning(("auth-method", name), "", text).document)
    return rows


def _find_ignored(call: Call, state: State, entries: Collection[Entry]) -> Steps[list[answers.Finding]]:
    rows: list[answers.Finding] = []
    for entry in entries:
        remarks = list(ignored_settings(state, entry, partial(can_read.mesh_service, call.caller.may)))
        if isinstance(entry, ServiceIntentions):
            for path, text in find_shadowed_rules(entry):
                if text:
                    remarks.append((path, text))
                yield
        rows += (warnings.PlanWarning((entry.kind, entry.name), *remark).document for remark in remarks)
        yield
    return rows


async def xds_proxies(call: Call) -> dict[tuple[str, Plane], str]:
    """Returns the instance key of one connected xDS client for each service and type of data plane."""
    connected, _ = await call.parts.server.proxies.list_all()
    return {
        (connection.proxy.service, _PLANES[connection.proxy.data_plane.name]): connection.proxy.instance_key
        for connection in connected
        if connection.proxy.data_plane and connection.proxy.data_plane.name in _PLANES
    }


def xds_gap_warnings(call: Call, states: States, proxies: dict[tuple[str, Plane], str]) -> Steps[list[str]]:
    """Returns warnings about settings that a change adds and that the xDS clients `proxies` do not support.

    As for `Gaps` in `/v1/mesh/proxies`, the token must be able to read a service and its intentions.
    """
    compiler = ProxyCompiler(Settings(call.parts.default_allow))
    find_gaps = call.parts.server.find_xds_gaps
    rights = call.caller.may
    services: dict[str, list[str]] = {}
    for (service, plane), instance in list(proxies.items())[:PROXIES_MAX]:
        if can_read.service_name(rights, service) and rights.allows_intention(service, Access.READ):
            view = partial(compiler.resources, instance_key=instance, features=XDS_FEATURES)
            with suppress(NotFound):
                for gap in (yield from warnings.new_unsupported_settings(states, view, plane, find_gaps)):
                    services.setdefault(gap, []).append(service)
    return [f"{gap} (at {', '.join(sorted(names))})" for gap, names in services.items()]
