"""The read-only queries that `weft doctor` sends to a registry. It gives up once a query gets no answer."""

import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Any

from weft.answers.config import DeadEnd
from weft.answers.config import Finding as IgnoredSetting
from weft.answers.operator import CaConfiguration, Roots
from weft.answers.traffic import Graph, Proxies
from weft.api_client.client import ApiClient, ApiError
from weft.kernel.codes import Code
from weft.protocol.check_outputs import EXPOSED_FILTER
from weft_cli.client.dead_ends import DEAD_ENDS_PATH, is_denied
from weft_cli.client.holdings import PATH as HOLDINGS_PATH
from weft_cli.client.holdings import Holder, fetch_holdings
from weft_cli.client.services_token import fetch_services_tokens
from weft_cli.client.wording import format_names

from . import calls, certificates, credentials, dead_ends, peers, troubles
from . import checks as mesh
from .finding import DoctorFinding, is_consequence, limit_findings, note, unchecked
from .remedies import Remedies

if TYPE_CHECKING:
    from weft.answers.catalog import HealthCheck, Node, NodeServices, Service

QUERY_TIMEOUT_S = 5.0
TOTAL_TIMEOUT_S = 15.0
TIMEOUT_MIN_S = 0.1
SYNC_S = 1.0  # an agent has sent a new registration to the servers by then
RETURN_S = 10.0  # the longest back-off of a proxy
FORBIDDEN = 403
NOT_FOUND = 404
UNKNOWN_QUERY = (400, 404, 405)  # how the previous release refuses a parameter, a path or a method
# A made-up service name. No intention names it, so an intention check on it reveals the default action.
NOBODY = "weft-doctor"


class QueryClient:
    def __init__(self, api: ApiClient) -> None:
        self._api = api
        self._left_s = TOTAL_TIMEOUT_S
        self.last_client = api
        self.forbidden: dict[str, str] = {}  # maps each forbidden topic to the registry's reason
        self.failed: list[str] = []
        self.has_server_error = False
        self.acl_filter_hint = ""
        self.is_blind = False  # it has seen no node
        self.is_dev = False  # the registry is `weft dev`
        self.agent: dict[str, Any] = {}  # the response of /v1/agent/self

    def get(self, path: str, about: str, /, **query: str) -> Any:
        """GETs `path` and returns the JSON, or None for an error status. Raises Unavailable. `about` names
        the query's topic in messages to the user. The status 404 is no failure."""
        began = time.monotonic()
        self.last_client = self._api.fresh_copy(max(min(QUERY_TIMEOUT_S, self._left_s), TIMEOUT_MIN_S))
        try:
            response = self.last_client.get(path, **query)
        except ApiError as refusal:
            if refusal.status == FORBIDDEN:
                self.forbidden[about] = refusal.text
            elif refusal.status != NOT_FOUND:  # the endpoint may be newer, or agent-only
                self._record_failure(about, refusal)
            return None
        finally:
            self._left_s -= time.monotonic() - began
        self.acl_filter_hint = self.last_client.acl_filter_hint(is_empty=False) or self.acl_filter_hint
        if self.last_client.is_default_deny and not self._api.token:  # it is not told of hidden rows
            self.acl_filter_hint = self._api.no_token
        return response

    @contextmanager
    def optional(self, about: str) -> Iterator[None]:
        """Skips a check that the registry refuses, and in silence one that it does not offer."""
        try:
            yield
        except ApiError as refusal:
            if refusal.status == FORBIDDEN:
                self.forbidden[about] = refusal.text
            elif _is_server_error(refusal):
                self._record_failure(about, refusal)

    def _record_failure(self, about: str, refusal: ApiError) -> None:
        self.failed.append(f"{about}: {refusal.text}")
        self.has_server_error |= _is_server_error(refusal)

    def if_whole(self, findings: Iterable[DoctorFinding]) -> Iterator[DoctorFinding]:
        """Returns the findings, without the "ok" ones if ACLs may have hidden rows that show a problem."""
        return (finding for finding in findings if finding.level != "ok" or not self.acl_filter_hint)


def _is_server_error(refusal: ApiError) -> bool:
    """Whether the registry, or a proxy before it, failed a query that it should have answered."""
    return refusal.status not in (FORBIDDEN, *UNKNOWN_QUERY) and not refusal.has_code(Code.ACL_DISABLED)


def run_mesh_checks(
    client: QueryClient,
    now: datetime,
    explained: Collection[str],
    remedies: Remedies,
    reports: Sequence[troubles.Report],
) -> Iterator[DoctorFinding]:
    """Runs the mesh checks against a registry that has a leader. `explained` holds the nodes and services
    with a known problem. The caller adds to it while iterating."""
    response: Roots | None = client.get("/v1/connect/ca/roots", "the CA")
    if response:
        state: dict[str, str] = {}
        with client.optional("the CA's rotation"):  # it needs operator:read; the roots tell most without it
            settings: CaConfiguration = client.last_client.get("/v1/connect/ca/configuration")
            state = settings.get("State") or {}
        yield mesh.check_ca_root(response["Roots"], state, now, remedies)
    nodes: list[Node] | None = client.get("/v1/catalog/nodes", "nodes")
    if not nodes:
        client.is_blind = True
        client.acl_filter_hint = client.last_client.acl_filter_hint(is_empty=True)
        return
    services: dict[str, Service] = client.get("/v1/agent/services", "services") or {}
    members = client.get("/v1/agent/members", "members")
    is_whole = members is not None and not client.last_client.acl_filter_hint(is_empty=not members)
    if node := client.agent.get("Member"):
        is_listed = any(member["Name"] == node["Name"] for member in members or ())
        if (is_whole or is_listed) and node["Name"] not in explained:
            yield from mesh.check_membership(node["Name"], members, remedies)
        if node["Name"] not in explained:
            unknown = [services[name] for name in _find_unknown_instances(client, node["Name"], services)]
            yield from limit_findings(
                mesh.check_refused_registrations(node["Name"], unknown, remedies),
                remedies.show_log(remedies.here),
            )
        addresses = [row["Address"] for row in nodes]
        yield from client.if_whole(mesh.check_loopback_sidecars(services.values(), node["Addr"], addresses))
    ends: list[DeadEnd] | None = client.get(DEAD_ENDS_PATH, "routes")
    unrouted = {
        dead_end["Target"] for dead_end in ends or () if dead_end["FailsCalls"] and not is_denied(dead_end)
    }
    yield from client.if_whole(_check_services(client, members or [], explained, remedies, reports, unrouted))
    if ends is not None:
        registered = client.get("/v1/catalog/services", "services") if ends or services else None
        yield from client.if_whole(dead_ends.check_routes(ends, registered or (), remedies))
        typos = dead_ends.check_upstream_typos(services.values(), registered or ())
        yield from limit_findings(typos, remedies.run_weft("graph"))
    with client.optional("orders of certificates"):
        ordered = certificates.check_acme_orders(client.last_client.get(certificates.PATH), now, remedies)
        yield from limit_findings(ordered, remedies.run_weft("config list acme-certificate"))
    with client.optional("the gateways' certificates"):
        served = certificates.check_hosts(client.last_client.get(certificates.HOSTS_PATH), remedies)
        yield from limit_findings(client.if_whole(served), remedies.run_weft("config list api-gateway"))
    canaries = client.get("/v1/config/service-canary", "canaries") or ()
    changes = client.get("/v1/mesh/changes", "changes") or ()
    stuck = calls.check_stuck_steps(canaries, changes, now, remedies)
    yield from limit_findings(stuck, remedies.run_weft("canary list"))
    yield from _check_peers(client, services, remedies)
    with client.optional("tokens"):  # it needs acl:read
        yield from limit_findings(
            _check_services_tokens(client.last_client, remedies), remedies.run_weft("acl token list")
        )


def _check_services_tokens(api: ApiClient, remedies: Remedies) -> Iterator[DoctorFinding]:
    for accessor in fetch_services_tokens(api):
        held = fetch_holdings(api, Holder(accessor, None, None))["Tokens"]
        yield credentials.services_token_finding(accessor, held, remedies)


def _find_unknown_instances(client: QueryClient, node: str, services: Collection[str]) -> list[str]:
    """Returns those of an agent's `services` that the catalog lacks, though they had time to arrive."""
    missing = sorted(services)
    if not missing:
        return []
    for pause_s in 0, SYNC_S:
        time.sleep(pause_s)
        known: NodeServices | None = client.get(f"/v1/catalog/node/{node}", "this node", consistent="")
        missing = [name for name in missing if known and name not in known["Services"]]
        if not missing:
            return []
    remaining = client.get("/v1/agent/services", "services")
    return [name for name in missing if name in (remaining or ())]


def _await_proxies(client: QueryClient) -> Proxies | None:
    """Lists the proxies, once they have had the time to return after an outage of the servers."""
    ends = time.monotonic() + RETURN_S
    while True:
        proxies: Proxies | None = client.get("/v1/mesh/proxies", "sidecars", unread="true")
        if not (proxies and proxies.get("Returning")) or time.monotonic() >= ends:
            return proxies
        time.sleep(SYNC_S)


def _check_services(
    client: QueryClient,
    members: list[Any],
    explained: Collection[str],
    remedies: Remedies,
    reports: Sequence[troubles.Report],
    unrouted: set[str],
) -> Iterator[DoctorFinding]:
    proxies = _await_proxies(client)
    checks: list[HealthCheck] | None = client.get("/v1/health/state/critical", "checks")
    rows = proxies["Proxies"] if proxies else []
    if off := [member["Name"] for member in members if "shut_down" in member.get("Tags", {})]:
        yield note(f"shut down in order, without instances: {format_names(off)}")
        checks = checks and [row for row in checks if row["Node"] not in off]
    unexplained = [row for row in checks or () if row["Node"] not in explained]
    silent = mesh.check_lost_nodes(unexplained, members, remedies, rows)
    causes = (finding for finding in silent if not is_consequence(finding, explained))
    yield from limit_findings(causes, remedies.run_weft("members"))
    frozen = (
        finding
        for finding in troubles.check_silent_proxies(reports)
        if not is_consequence(finding, explained)
    )
    yield from limit_findings(frozen, remedies.run_weft("proxies --state stale"))
    if proxies is not None and (rows or not client.acl_filter_hint):
        yield from mesh.check_proxies(proxies, explained, remedies)
    others = [row for row in checks or () if row["CheckID"] != mesh.AGENT_CHECK]
    if others or checks == []:
        yield from mesh.check_health(others, explained, remedies)
    passing = client.get("/v1/health/state/passing", "checks", filter=EXPOSED_FILTER)
    exposed = mesh.check_exposed(passing or (), is_dev=client.is_dev)
    yield from limit_findings(exposed, remedies.run_weft("catalog services"))
    if proxies is None:
        return
    graph: Graph | None = client.get("/v1/mesh/graph", "calls", edges="false") if rows else None
    if graph:
        unreachable = mesh.check_unreachable(graph["Unreachable"], explained)
        yield from limit_findings(unreachable, remedies.run_weft("graph"))
        troubled = unrouted | mesh.troubled_services(others, rows, explained)
        covered = {row["Destination"] for row in graph["Unreachable"]}
        covered |= {row["Destination"] for row in graph["Unserved"]}
        latest = None
        if calls.has_outage(graph):
            latest = client.get("/v1/mesh/graph", "calls", edges="false", window=calls.LATEST_WINDOW)
        failing = calls.check_failing_services(graph, latest, troubled | covered, remedies)
        yield from limit_findings(failing, remedies.run_weft("top"))
        unserved = mesh.check_unserved(graph["Unserved"], troubled, remedies)
        yield from limit_findings(unserved, remedies.run_weft("graph"))
    defaults = client.get("/v1/config/default-intention", "intentions") or []
    yield from mesh.check_audit_mode(defaults)
    yield from mesh.check_unread_ports(proxies["Proxies"])
    ignored: list[IgnoredSetting] = client.get("/v1/mesh/ignored", "config entries", logins="true") or []
    for is_login, command in (True, "acl auth-method list"), (False, "config list"):
        own = mesh.check_ignored_settings(
            row for row in ignored if (row["Kind"] == "auth-method") == is_login
        )
        yield from limit_findings(own, remedies.run_weft(command))
    intentions = client.get("/v1/connect/intentions", "intentions")
    if not proxies["Proxies"] or intentions is None or client.last_client.acl_filter_hint(is_empty=False):
        return
    check = client.get("/v1/connect/intentions/check", "intentions", source=NOBODY, destination=NOBODY)
    if check is not None:
        # only gateways have Kind
        services = [row["Service"] for row in proxies["Proxies"] if "Kind" not in row]
        yield mesh.check_allowed_callers(services, intentions, defaults, default_allow=check["Allowed"])


def _check_peers(
    client: QueryClient, services: dict[str, Service], remedies: Remedies
) -> Iterator[DoctorFinding]:
    rows = client.get("/v1/peerings", "peerings") or []
    for row in rows:
        yield from peers.check_peering(row, remedies)
    with client.optional("credentials"):  # it needs ACLs and acl:read
        orphans = credentials.check_orphans(client.last_client.get(HOLDINGS_PATH, orphaned="true"), remedies)
        yield from limit_findings(orphans, remedies.run_as_operator("doctor"))
    callers = {
        service["Proxy"]["DestinationServiceName"]: service["ID"]
        for service in services.values()
        if service.get("Kind") == "connect-proxy"
        and any(
            rows or upstream.get("DestinationPeer")
            for upstream in service.get("Proxy", {}).get("Upstreams") or ()
        )
    }
    views = (
        client.get(f"/v1/mesh/proxy/{name}", "calls to peers", instance=instance_id)
        for name, instance_id in callers.items()
    )
    yield from peers.check_peer_reachability(list(filter(None, views)))


def report_skipped_checks(
    api: ApiClient, client: QueryClient, *, has_problem: bool, has_local_evidence: bool
) -> Iterator[DoctorFinding]:
    """Yields findings on the checks that could not run, because a query failed or ACLs hid its result.

    They count as problems only if doctor would otherwise pass despite a server error.
    """
    level = "note" if has_problem or not client.has_server_error else "problem"
    yield from (unchecked(f"could not check {failure}", level) for failure in client.failed)
    why = next(iter(client.forbidden.values()), "") if api.token else api.no_token
    if client.is_blind and not client.failed:
        only = "only this machine was checked, so calls may fail elsewhere" * has_local_evidence
        text = f"{only or 'the mesh was not checked'}: nodes, instances and calls are hidden"
        yield unchecked("; ".join(filter(None, (text, client.acl_filter_hint or why))))
    elif client.forbidden:
        yield unchecked(f"not checked: {', '.join(client.forbidden)}; {why}")
    elif client.acl_filter_hint:
        yield unchecked(client.acl_filter_hint)
    elif not client.failed:
        yield DoctorFinding("ok", "ACLs hid nothing from these checks")
