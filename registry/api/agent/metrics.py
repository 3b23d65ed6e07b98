"""`/v1/agent/metrics`: the metrics of this server or agent, under Consul's names where Consul has them."""

import time
from collections import Counter
from collections.abc import Iterator
from operator import attrgetter
from typing import Literal

from cryptography import x509

from weft import __version__
from weft.answers import agent as answers
from weft.telemetry.exposition import Family, Format, Histogram, single_metric, write
from weft.telemetry.process_metrics import process_families

from ...acl.access import Access
from ...catalog.state import State
from ...catalog.tables.acme_orders import acme_entries, get_order
from ...catalog.tables.authority import read_authority
from ...catalog.tables.checks import CHECKS, CRITICAL, STATUSES
from ...catalog.tables.config_entries import CONFIG_ENTRIES
from ...catalog.tables.intentions import INTENTIONS
from ...catalog.tables.kv import KV
from ...catalog.tables.last_backup import LAST_BACKUP
from ...catalog.tables.nodes import NODES
from ...catalog.tables.peer_health import import_age_ms
from ...catalog.tables.peerings import established_peers
from ...catalog.tables.roots import active_root
from ...catalog.tables.services import SERVICES, SERVICES_BY_CONNECT
from ...catalog.tables.spare_certificates import gateway_entries
from ...mesh.gateways.ingress_certificates import served_certificates
from ...observe.proxies import REFUSED
from ...replica.port import Status
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Text
from ..http.parameters import Parameter
from ..http.permission import AGENT_READ
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import diagnostic
from .troubles import own_troubles

ROUTES = Routes("agent")
_FORMAT = Parameter("format", "Answer in Prometheus's text format.", Literal["prometheus"], Query.text)


@ROUTES.add("GET /v1/agent/metrics", AGENT_READ, answers.Metrics | Text, _FORMAT, diagnostic)
async def get_metrics(call: Call) -> Reply:
    """Read this process's metrics."""
    if _FORMAT.of(call.query) != "prometheus":
        return call.json(metrics_document(call))
    families = (*_collect_gauges(call), _limit_counters(call))
    own = (family._replace(name=family.name.replace(".", "_")) for family in families)
    build = Family("weft_build_info", "info", "This program.", ("version",), [((__version__,), 1)])
    process = process_families(own_troubles(call.parts))
    return Reply(200, "".join(write((*own, build, *process))).encode(), Format.TEXT.value)


def metrics_document(call: Call) -> answers.Metrics:
    moment = time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime(call.parts.clock.wall()))
    gauges: list[answers.Gauge] = [
        {"Name": gauge.name, "Value": value, "Labels": dict(zip(gauge.labels, labels, strict=True))}
        for gauge in _collect_gauges(call)
        for labels, value in gauge.rows
        if not isinstance(value, Histogram)
    ]
    exceeded = _limit_counters(call)
    counters: list[answers.Counter] = [
        {"Name": exceeded.name, "Count": count, "Sum": count, "Labels": {"limit_type": limit}}
        for (limit,), count in exceeded.rows
        if count and not isinstance(count, Histogram)
    ]
    return {"Timestamp": moment, "Gauges": gauges, "Points": [], "Counters": counters, "Samples": []}


def _limit_counters(call: Call) -> Family:
    """Returns how often each limit was reached. Zero counts are included: Prometheus's `rate` needs them."""
    rows = [((limit.value,), count) for limit, count in call.parts.limits.counts().items()]
    return Family(
        "consul.rpc.rate_limit.exceeded", "counter", "Times that a limit was hit.", ("limit_type",), rows
    )


def _collect_gauges(call: Call) -> Iterator[Family]:
    state = call.parts.log.view()
    if call.parts.is_server:
        yield from _raft_gauges(call.parts.log.status())
        yield from _table_gauges(state)
        yield from _mesh_metrics(call, state)
    else:
        yield from _agent_gauges(state)


def _acme_gauges(state: State) -> Iterator[Family]:
    rows = [get_order(state, entry.name) for entry in acme_entries(state)]
    label = ("certificate",)
    ends = [((row.name,), row.not_after_ms / 1000) for row in rows if row.chain]
    failing = [((row.name,), float(bool(row.problem))) for row in rows]
    yield Family("weft.acme.expiry_timestamp_seconds", "gauge", "Certificate expiry time.", label, ends)
    yield Family("weft.acme.failing", "gauge", "1 while the certificate's orders fail.", label, failing)


def _site_cert_gauges(state: State, now: float) -> Iterator[Family]:
    labels = "gateway", "port", "host"
    leaves = {
        (gateway.name, str(served.port), served.host): served.leaf
        for gateway in gateway_entries(state)
        for served in served_certificates(state, gateway, now)
    }
    for name, text, value in (
        ("start", "Start time of the host's certificate, or 0.", attrgetter("not_before")),
        ("expiry", "Expiry time of the host's certificate, or 0.", attrgetter("not_after")),
    ):
        rows = [(key, value(leaf)) for key, leaf in leaves.items()]
        yield Family(f"weft.site.certificate_{name}_timestamp_seconds", "gauge", text, labels, rows)


def _gauge(name: str, text: str, value: float) -> Family:
    return single_metric(name, "gauge", text, value)


def _agent_gauges(state: State) -> Iterator[Family]:
    yield _gauge("weft.agent.services", "Services of this node.", len(state[SERVICES]))
    yield _gauge("weft.agent.checks", "Checks of this node.", len(state[CHECKS]))
    statuses = Counter(check.status for check in state[CHECKS].values())
    for status in sorted(STATUSES):
        yield _gauge(f"weft.agent.checks.{status}", "Checks with this status.", statuses[status])


def _raft_gauges(status: Status) -> Iterator[Family]:
    yield _gauge("consul.raft.applied_index", "Last applied entry.", status.applied_index)
    yield _gauge("consul.raft.commit_index", "Last committed entry.", status.commit_index)
    yield _gauge("consul.raft.last_index", "Last entry of the log.", status.last_index)
    contact_ms = round(status.last_contact_s * 1000, 3)
    yield _gauge("consul.raft.leader.lastContact", "Milliseconds since last leader contact.", contact_ms)
    yield _gauge("consul.raft.peers", "Members of the cluster.", len(status.peers))
    yield _gauge("consul.raft.term", "Current term.", status.term)
    yield _gauge("consul.server.isLeader", "1 on the leader.", int(status.is_leader))


def _table_gauges(state: State) -> Iterator[Family]:
    yield _gauge("consul.state.config_entries", "Config entries.", len(state[CONFIG_ENTRIES]))
    yield _gauge("consul.state.intentions", "Intentions.", len(state[INTENTIONS]))
    yield _gauge("consul.state.kv_entries", "Keys.", len(state[KV]))
    yield _gauge("consul.state.nodes", "Nodes.", len(state[NODES]))
    yield _gauge("consul.state.service_instances", "Service instances.", len(state[SERVICES]))


def _passing_instances(state: State) -> Family:
    """Returns a gauge of the mesh instances that have no critical check, by service.

    It reads each table once, because looking up the checks of 5,000 instances would stall the event loop.
    """
    critical = {
        (check.node, check.service_id) for check in state[CHECKS].values() if check.status == CRITICAL
    }
    passing = Counter[str]()
    for row in state[SERVICES_BY_CONNECT].values():
        passing[row.connects_to] += (row.node, "") not in critical and (row.node, row.id) not in critical
    rows = [((name,), count) for name, count in passing.items()]
    text = "Instances in the mesh without a critical check."
    return Family("weft.mesh.passing_instances", "gauge", text, ("destination",), rows)


def _mesh_metrics(call: Call, state: State) -> Iterator[Family]:
    server = call.parts.server
    here = server.proxies.local
    yield _gauge("weft.mesh.proxies", "Proxies connected to this server.", len(here))
    refused = sum(proxy.state == REFUSED for proxy in here) + len(server.proxies.too_old)
    yield _gauge(
        "weft.mesh.proxies.refused", "Proxies that reject their configuration, or are too old.", refused
    )
    pusher = server.pusher
    yield _gauge("weft.mesh.proxies.max", "Limit on connected proxies.", call.parts.limits.settings.proxies)
    yield single_metric("weft.mesh.pushes_total", "counter", "Deltas sent to proxies.", pusher.pushes)
    yield _gauge("weft.mesh.push_queue", "Proxies that wait for a push.", len(pusher.fanout.queue))
    delay_s = round(pusher.delay_s(), 3)
    yield _gauge("weft.mesh.convergence_seconds", "Longest recent wait of a push.", delay_s)
    lag_s = round(server.lag.peak.value(), 3)
    yield _gauge("weft.server.loop_lag_seconds", "Longest recent delay of a timer.", lag_s)
    audited = server.seen_calls.audited
    yield single_metric(
        "weft.mesh.audited_calls", "counter", "Calls that only the audit mode let pass.", audited
    )
    saved_s = server.saver.saved_at if server.saver else state[LAST_BACKUP].time_ms / 1000
    yield _gauge("weft.snapshot.last_success_timestamp_seconds", "Newest snapshot or backup, or 0.", saved_s)
    ends = x509.load_pem_x509_certificate(server.tls.key_and_chain()[1]).not_valid_after_utc.timestamp()
    yield _gauge("weft.server.certificate_expiry_timestamp_seconds", "TLS certificate expiry time.", ends)
    if root := active_root(state):
        expiry_s = root.not_after_ms / 1000
        yield _gauge("weft.ca.root_expiry_timestamp_seconds", "Active root's expiry time.", expiry_s)
    if chain_ends_s := read_authority(state).rows.chain_ends_ms / 1000:
        yield _gauge("weft.ca.chain_expiry_timestamp_seconds", "External chain's expiry time.", chain_ends_s)
    if call.caller.may.allows("mesh", "", Access.READ) or call.caller.may.allows_all("service", Access.READ):
        yield from _acme_gauges(state)
        yield from _site_cert_gauges(state, call.parts.clock.wall())
    if call.parts.log.status().is_leader and call.caller.may.allows_all("service", Access.READ):
        yield _passing_instances(state)
    if call.caller.may.allows("peering", "", Access.READ):
        now_ms = call.parts.writer.now_ms()
        ages = [
            ((peering.name,), import_age_ms(state, peering.name, now_ms) / 1000)
            for peering in established_peers(state)
        ]
        yield Family(
            "weft.peering.import_age_seconds", "gauge", "0 while imports are current.", ("peer",), ages
        )
