"""The read-only queries that `weft doctor` sends to a registry. It gives up once a query gets no answer."""

import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from datetime import datetime
from typing import Any

from weft.kernel.errors import WeftError

from ..client.api import ApiClient, ApiError
from . import certificates, dead_ends, peers
from . import checks as mesh
from .finding import Finding, is_consequence, limit_findings, note
from .remedies import Remedies

QUERY_TIMEOUT_S, TOTAL_TIMEOUT_S = 5.0, 15.0
TIMEOUT_MIN_S = 0.1
UNKNOWN_KIND, FORBIDDEN, NOT_FOUND = 400, 403, 404
# A made-up service name. No intention names it, so an intention check on it reveals the default action.
NOBODY = "weft-doctor"


class QueryClient:
    def __init__(self, api: ApiClient) -> None:
        self._api = api
        self._left_s = TOTAL_TIMEOUT_S
        self.last_client = api
        self.forbidden: dict[str, str] = {}  # maps each forbidden topic to the registry's reason
        self.failed: list[str] = []
        self.acl_filter_hint = ""

    def get(self, path: str, about: str, absent: int = NOT_FOUND, /, **query: str) -> Any:
        """GETs `path` and returns the JSON, or None for an error status. Raises Unavailable. `about` names
        the query's topic in messages to the user. The status `absent` is no failure."""
        began = time.monotonic()
        self.last_client = self._api.fresh_copy(max(min(QUERY_TIMEOUT_S, self._left_s), TIMEOUT_MIN_S))
        try:
            response = self.last_client.get(path, **query)
        except ApiError as refusal:
            if refusal.status == FORBIDDEN:
                self.forbidden[about] = refusal.text
            elif refusal.status != absent:  # the endpoint may be newer, or agent-only
                self.failed.append(f"{about}: {refusal.text}")
            return None
        finally:
            self._left_s -= time.monotonic() - began
        self.acl_filter_hint = self.last_client.acl_filter_hint(is_empty=False) or self.acl_filter_hint
        return response


def run_mesh_checks(
    client: QueryClient, now: datetime, explained: Collection[str], remedies: Remedies
) -> Iterator[Finding]:
    """Runs the mesh checks against a registry that has a leader. `explained` holds the nodes and services
    with a known problem. The caller adds to it while iterating."""
    if response := client.get("/v1/connect/ca/roots", "the CA"):
        yield mesh.check_ca_root(response["Roots"], now, remedies)
    if nodes := client.get("/v1/catalog/nodes", "nodes"):
        services = client.get("/v1/agent/services", "services") or {}
        members = client.get("/v1/agent/members", "members")
        is_whole = members is not None and not client.last_client.acl_filter_hint(is_empty=not members)
        if response := client.get("/v1/agent/self", "the agent"):
            node = response["Member"]
            is_listed = any(it["Name"] == node["Name"] for it in members or ())
            if (is_whole or is_listed) and node["Name"] not in explained:
                yield from mesh.check_membership(node["Name"], members, remedies)
            addresses = [it["Address"] for it in nodes]
            yield from mesh.check_loopback_sidecars(services.values(), node["Addr"], addresses)
        yield from _check_services(client, members or [], explained, remedies)
        if (rows := client.get(dead_ends.PATH, "routes")) is not None:
            registered = client.get("/v1/catalog/services", "services") if rows or services else None
            yield from dead_ends.check_routes(rows, registered or (), remedies)
            typos = dead_ends.check_upstream_typos(services.values(), registered or ())
            yield from limit_findings(typos, remedies.run_weft("graph"))
        with suppress(WeftError):  # an older server does not know the kind
            ordered = certificates.check_acme_orders(client.last_client.get(certificates.PATH), now, remedies)
            yield from limit_findings(ordered, remedies.run_weft("config list acme-certificate"))
        with suppress(WeftError):  # nor this route
            served = certificates.check_hosts(client.last_client.get(certificates.HOSTS_PATH), remedies)
            yield from limit_findings(served, remedies.run_weft("config list api-gateway"))
        yield from _check_peers(client, services, remedies)
    else:
        client.acl_filter_hint = client.last_client.acl_filter_hint(is_empty=True)


def _check_services(
    client: QueryClient, members: list[Any], explained: Collection[str], remedies: Remedies
) -> Iterator[Finding]:
    checks = client.get("/v1/health/state/critical", "checks")
    unexplained = [it for it in checks or () if it["Node"] not in explained]
    silent = mesh.check_lost_nodes(unexplained, members, remedies)
    causes = (it for it in silent if not is_consequence(it, explained))
    yield from limit_findings(causes, remedies.run_weft("members"))
    proxies = client.get("/v1/mesh/proxies", "sidecars", unread="true")
    if proxies is not None:
        yield from mesh.check_proxies(proxies, explained, remedies)
    if checks is not None:
        others = [it for it in checks if it["CheckID"] != mesh.AGENT_CHECK]
        yield from mesh.check_health(others, explained, remedies)
    if proxies is None:
        return
    if proxies["Proxies"] and (graph := client.get("/v1/mesh/graph", "calls", edges="false")):
        unreachable = mesh.check_unreachable(graph.get("Unreachable", ()), explained)
        yield from limit_findings(unreachable, remedies.run_weft("graph"))
    defaults = client.get("/v1/config/default-intention", "intentions", UNKNOWN_KIND) or []
    yield from mesh.check_audit_mode(defaults)
    yield from mesh.check_unread_ports(proxies["Proxies"])
    ignored = mesh.check_ignored_settings(client.get("/v1/mesh/ignored", "config entries") or ())
    yield from limit_findings(ignored, remedies.run_weft("config list"))
    intentions = client.get("/v1/connect/intentions", "intentions")
    if not proxies["Proxies"] or intentions is None or client.last_client.acl_filter_hint(is_empty=False):
        return
    check = client.get("/v1/connect/intentions/check", "intentions", source=NOBODY, destination=NOBODY)
    if check is not None:
        # only gateways have Kind
        services = [row["Service"] for row in proxies["Proxies"] if "Kind" not in row]
        yield mesh.check_allowed_callers(services, intentions, defaults, default_allow=check["Allowed"])


def _check_peers(client: QueryClient, services: dict[str, Any], remedies: Remedies) -> Iterator[Finding]:
    rows = client.get("/v1/peerings", "peerings") or []
    for row in rows:
        yield from peers.check_peering(row, remedies)
    callers = {
        it["Proxy"]["DestinationServiceName"]: it["ID"]
        for it in services.values()
        if it.get("Kind") == "connect-proxy"
        and any(rows or each.get("DestinationPeer") for each in it.get("Proxy", {}).get("Upstreams") or ())
    }
    views = (
        client.get(f"/v1/mesh/proxy/{name}", "calls to peers", instance=it) for name, it in callers.items()
    )
    yield from peers.check_peer_reachability(list(filter(None, views)))


def report_skipped_checks(api: ApiClient, client: QueryClient) -> Iterator[Finding]:
    yield from (note(f"could not check {failure}") for failure in client.failed)
    yield _permissions_finding(api, client)


def _permissions_finding(api: ApiClient, client: QueryClient) -> Finding:
    if client.forbidden:
        why = next(iter(client.forbidden.values())) if api.token else api.no_token
        return Finding("note", f"not checked: {', '.join(client.forbidden)}; {why}")
    if client.acl_filter_hint:
        return Finding("note", client.acl_filter_hint)
    return Finding("ok", "ACLs hid nothing from these checks")
