"""The Grafana dashboards. `python -m monitoring.dashboards` writes their JSON.

They query the scraped metrics, so they work without the recording rules.
"""

from pathlib import Path

from grafana_foundation_sdk.builders.dashboard import Dashboard
from grafana_foundation_sdk.cog.encoder import JSONEncoder

from weft.kernel.outcomes import UNANSWERED_SHARE_MAX

from .outcomes import FAILED, UNANSWERED
from .panels import Colours, Panel, board, chart, choice, figure

FOLDER = Path(__file__).parent / "grafana" / "dashboards"
DAY_S = 86400
CLUSTER = 'datacenter="$datacenter"'
CALLS = f'{CLUSTER}, direction="outbound"'  # the caller's sidecar counts a retried call only once
EDGE = "source, destination"
EDGE_LEGEND = "{{source}} → {{destination}}"
GIVEN_UP = "weft_given_up_requests_total"
BY_EDGE = "weft"  # the prefix of the metrics by edge
BY_METHOD = "weft_method"  # the prefix of the same metrics by method
NONE_IS_GOOD: Colours = ((None, "green"), (0.001, "red"))


def rate(metric: str, where: str, by: str = "") -> str:
    return f"sum by ({by}) (rate({metric}{{{where}}}[$__rate_interval]))"


def requests(where: str, by: str = "", prefix: str = BY_EDGE) -> str:
    return rate(f"{prefix}_requests_total", where, by)


def requests_of(kinds: tuple[str, ...], where: str, by: str, prefix: str) -> str:
    rates = " or ".join(
        f"rate({prefix}_requests_total{{{where}, {kind}}}[$__rate_interval])" for kind in kinds
    )
    return f"sum by ({by}) ({rates})"


def failure_share(where: str, by: str = "", prefix: str = BY_EDGE) -> str:
    """The share of calls that failed or were given up. It is 0 without failures, and absent without calls."""
    total = requests(where, by, prefix)
    failed = f"{requests_of(FAILED, where, by, prefix)} or 0 * {total}"
    nearly_all = f"{requests_of(UNANSWERED, where, by, prefix)} > {UNANSWERED_SHARE_MAX} * {total}"
    given_up = f"{nearly_all} or {rate(f'{prefix}_given_up_requests_total', where, by)} or 0 * {total}"
    return f"(({failed}) + ({given_up})) / ({total} > 0)"


def latency(quantile: float, where: str, by: str = "", prefix: str = BY_EDGE) -> str:
    buckets = rate(f"{prefix}_request_duration_seconds_bucket", where, f"le, {by}" if by else "le")
    return f"histogram_quantile({quantile}, {buckets})"


def top(expr: str) -> str:
    return f"topk(10, {expr})"


def headline(calls: str, proxies: str) -> list[Panel]:
    """`calls` selects requests at their callers, and `proxies` selects those that receive them."""
    denied = rate("weft_errors_total", f'{proxies}, reason="denied"')
    up = f'up{{{proxies}, job=~"weft-(sidecar|gateway)"}}'
    return [
        figure(
            "Requests",
            "Calls that end per second, counted at the callers. A retried call counts once.",
            "reqps",
            requests(calls),
        ),
        figure(
            "Failing",
            "The share of calls that failed, or whose caller gave up waiting. HTTP 4xx and denied "
            "calls are no failures. `weft top` says where the failures begin.",
            "percentunit",
            failure_share(calls),
            ((None, "green"), (0.01, "orange"), (0.05, "red")),
        ),
        figure(
            "Denied",
            "Calls per second that the rules of access deny. `weft explain SOURCE DESTINATION` names "
            "the rule.",
            "reqps",
            f"{denied} or 0 * sum({up})",
            NONE_IS_GOOD,
        ),
        figure(
            "p99",
            "99 of 100 calls take less time than this, as their callers see it. It is estimated from "
            "buckets, of which the last ends at 10 s.",
            "s",
            latency(0.99, calls),
        ),
        figure(
            "Proxies up", "Sidecars and gateways that answer the scrapes of Prometheus.", "none", f"sum({up})"
        ),
        figure(
            "Proxies down",
            "Sidecars and gateways that Prometheus knows, but cannot scrape. Their calls are missing "
            "from the other panels.",
            "none",
            f"sum(1 - {up})",
            NONE_IS_GOOD,
        ),
    ]


def traffic(
    title: str, about: str, where: str, by: str, prefix: str = BY_EDGE, empty: str = "No calls"
) -> list[Panel]:
    """`about` says which calls the three charts count."""

    def one(name: str, meaning: str, unit: str, expr: str) -> Panel:
        return chart(f"{name} {title}", f"{meaning} {about}", unit, {f"{{{{{by}}}}}": expr}, empty)

    return [
        one("Requests", "Calls that end per second.", "reqps", requests(where, by, prefix)),
        one(
            "Failures",
            "The share of calls that failed or were given up.",
            "percentunit",
            failure_share(where, by, prefix),
        ),
        one("p99", "99 of 100 calls take less time than this.", "s", latency(0.99, where, by, prefix)),
    ]


def refusals(where: str) -> Panel:
    lines = {EDGE_LEGEND + ": {{reason}}": top(rate("weft_errors_total", where, f"{EDGE}, reason"))}
    return chart(
        "Denied, refused or not delivered",
        "Calls that a proxy answered itself, for the ten most frequent pairs of edge and reason. "
        "The caller finds the reason in the header x-weft-reason.",
        "reqps",
        lines,
        "None",
    )


def by_instance(title: str, about: str, unit: str, expr: str) -> Panel:
    return chart(title, about, unit, {"{{instance}}": expr})


def overload(inbound: str) -> list[Panel]:
    legend = "{{instance}}"
    unset = "No MaxInboundRequests"
    queued = f"sum by (instance) (weft_queued_requests{{{inbound}}})"
    handed_back = rate("weft_handed_back_requests_total", inbound, "instance")
    shed = rate("weft_errors_total", f'{inbound}, reason="overloaded"', "instance")
    return [
        chart(
            "Queued",
            "Calls that wait for a slot under MaxInboundRequests. If a queue stays, calls find no "
            "free instance.",
            "none",
            {legend: queued},
            unset,
        ),
        chart(
            "Handed back",
            "Attempts that a full instance gave back, so that another could take them. They are no "
            "errors, and are normal in a busy service.",
            "reqps",
            {legend: handed_back},
            unset,
        ),
        chart(
            "Shed",
            "Calls that a full instance refused as overloaded. They count as failures. Add instances "
            "if this lasts.",
            "reqps",
            {legend: shed},
            unset,
        ),
    ]


def tcp_waits() -> list[Panel]:
    buckets = rate("weft_tcp_wait_seconds_bucket", CALLS, f"le, {EDGE}")
    return [
        chart(
            "TCP waits, p99",
            "The time from a client's latest bytes to the server's next ones, for the ten slowest edges. A "
            "query that blocks on purpose counts too, so look for a change.",
            "s",
            {EDGE_LEGEND: top(f"histogram_quantile(0.99, {buckets})")},
            "No TCP connections",
        ),
        chart(
            "Blocked TCP connections",
            "The mean number of connections in a wait of 250 ms or more, for the ten edges with the most. "
            "The workers of a queue give a flat line, and a lock gives a rise.",
            "none",
            {EDGE_LEGEND: top(rate("weft_tcp_long_wait_seconds_total", CALLS, EDGE))},
            "No TCP connections",
        ),
    ]


def time_left(title: str, about: str, metric: str, days_min: int) -> Panel:
    colours = ((None, "red"), (days_min * DAY_S, "green"))
    return figure(title, about, "s", f"min({metric}{{{CLUSTER}}} > 0) - time()", colours)


def mesh() -> Dashboard:
    name = "{{destination}}"
    ejected = f"max by (destination) (weft_ejected_instances{{{CLUSTER}}})"
    return board(
        "Mesh",
        headline(CALLS, CLUSTER),
        [
            chart(
                "Edges that fail most",
                "The ten pairs of caller and destination with the largest share of failed or given-up "
                "calls. Failures spread to the callers, so begin with the edge that is furthest from your "
                "users.",
                "percentunit",
                {EDGE_LEGEND: top(failure_share(CALLS, EDGE))},
            ),
            refusals(CLUSTER),
        ],
        [
            chart(
                "Busiest edges",
                "The ten pairs of caller and destination with the most calls per second.",
                "reqps",
                {EDGE_LEGEND: top(requests(CALLS, EDGE))},
            ),
            chart(
                "Slowest edges, p99",
                "The ten pairs of caller and destination with the highest p99. A long stream counts with "
                "its whole duration.",
                "s",
                {EDGE_LEGEND: top(latency(0.99, CALLS, EDGE))},
            ),
        ],
        tcp_waits(),
        [
            chart(
                "Retries",
                "Retries per second, for the ten destinations with the most. Retries can hide a failing "
                "instance from its callers.",
                "reqps",
                {name: top(rate("weft_retries_total", CLUSTER, "destination"))},
            ),
            chart(
                "Failovers",
                "Calls per second that went to a failover target instead of the destination's own "
                "instances, for the ten destinations with the most.",
                "reqps",
                {name: top(rate("weft_failovers_total", CLUSTER, "destination"))},
            ),
            chart(
                "Ejected instances",
                "Instances that a caller avoids because they fail calls, although their health checks may "
                "pass. The caller that ejects the most counts. `weft top SERVICE` names them.",
                "none",
                {name: top(ejected)},
            ),
        ],
    )


def service() -> Dashboard:
    own = f'{CLUSTER}, service="$service"'
    called = f'{CLUSTER}, destination="$service"'
    calls = f'{called}, direction="outbound"'
    cpu = " or ".join(
        f"rate({prefix}_cpu_seconds_total{{{own}}}[$__rate_interval])"
        for prefix in ("process", "weft_worker")
    )
    memory = " or ".join(f"{prefix}_resident_memory_bytes{{{own}}}" for prefix in ("process", "weft_worker"))
    seen = f"{requests(calls, 'status_class, grpc_status')} > 0"  # hides statuses that have not occurred
    statuses = {
        "HTTP {{status_class}}, gRPC {{grpc_status}}": seen,
        "of these, given up": rate(GIVEN_UP, calls),
    }
    return board(
        "Service",
        headline(calls, own),
        [
            chart(
                "Statuses",
                "Calls to this service, by the class of their HTTP status and their gRPC status. A call "
                "without a response has the status none or cancelled.",
                "reqps",
                statuses,
                "No calls",
            ),
            refusals(called),
            chart(
                "Latency",
                "The time from the first byte of a request to the last of its response, as this service's "
                "callers see it.",
                "s",
                {f"p{percentile}": latency(percentile / 100, calls) for percentile in (50, 95, 99)},
                "No calls",
            ),
        ],
        traffic(
            "by caller",
            "Each line is a service that calls this one, measured at its own sidecars.",
            calls,
            "source",
        ),
        traffic(
            "by subset",
            "Each line is a target that the callers chose, such as a canary's version or a failover target.",
            calls,
            "target",
        ),
        traffic(
            "by gRPC method",
            "Each line is a gRPC method, measured at this service's sidecars.",
            own,
            "method",
            BY_METHOD,
            "No gRPC calls, or method_metrics is off",
        ),
        traffic(
            "by instance",
            "Each line is an instance, measured at its own sidecar, so retries cannot hide its failures.",
            f'{own}, direction="inbound"',
            "instance",
        ),
        overload(f'{own}, direction="inbound"'),
        traffic(
            "of upstreams",
            "Each line is a service that this one calls. Look here for the cause of this service's trouble.",
            f'{own}, direction="outbound"',
            "destination",
        ),
        [
            by_instance(
                "Sidecar CPU",
                "The CPU time of each sidecar and its workers. 100 % is one core, which is all that one "
                "worker can use.",
                "percentunit",
                f"sum by (instance) ({cpu})",
            ),
            by_instance(
                "Sidecar memory",
                "The resident memory of each sidecar and its workers, without the application.",
                "bytes",
                f"sum by (instance) ({memory})",
            ),
            by_instance(
                "Connections",
                "The open connections of each sidecar, inbound and outbound. One connection between "
                "sidecars carries many calls.",
                "none",
                f"sum by (instance) (weft_active_connections{{{own}}})",
            ),
        ],
    ).with_variable(choice("service", f'up{{{CLUSTER}, job=~"weft-.+"}}'))


def control_plane() -> Dashboard:
    where = f'{CLUSTER}, job="weft-server"'
    servers = f"{{{where}}}"
    tables = ("nodes", "service_instances", "intentions", "config_entries", "kv_entries")
    certificates = {
        result: rate(f"weft_certificate_{result}_total", CLUSTER) for result in ("renewals", "failures")
    }
    limits = rate("consul_rpc_rate_limit_exceeded", where, "limit_type")
    leaders = f"sum(consul_server_isLeader{servers}) or 0 * sum(up{servers})"
    versions = f"count by (job, version) (weft_build_info{{{CLUSTER}}})"
    return board(
        "Control plane",
        [
            figure(
                "Leaders",
                "Servers that lead the cluster. There should be one. Without a leader, writes and the "
                "renewal of certificates fail, while sidecars go on carrying calls.",
                "none",
                leaders,
                ((None, "red"), (1, "green")),
            ),
            figure(
                "Servers down",
                "Servers that Prometheus cannot scrape. The cluster needs a majority of its servers.",
                "none",
                f"sum(1 - up{servers})",
                NONE_IS_GOOD,
            ),
            figure(
                "Refused configurations",
                "Proxies that reject a part of their configuration. `weft proxies --state refused` lists "
                "them.",
                "none",
                f"sum(weft_mesh_proxies_refused{servers})",
                NONE_IS_GOOD,
            ),
            time_left(
                "First leaf expires in",
                "The time until the first certificate of a proxy expires. Proxies renew their own. If "
                "this stays below a day, read that proxy's log.",
                "weft_certificate_expiry_timestamp_seconds",
                1,
            ),
            time_left(
                "Server certificate expires in",
                "The time until the first TLS certificate of a server expires. It turns red 14 days before.",
                "weft_server_certificate_expiry_timestamp_seconds",
                14,
            ),
            time_left(
                "Root expires in",
                "The time until the CA's active root expires. It turns red 30 days before. `weft ca "
                "rotate` replaces a self-signed root.",
                "weft_ca_root_expiry_timestamp_seconds",
                30,
            ),
        ],
        [
            by_instance(
                "Commits",
                "Entries per second that each server commits to the replicated log. A server whose line "
                "stays below the others' is falling behind.",
                "ops",
                f"deriv(consul_raft_commit_index{servers}[$__rate_interval])",
            ),
            by_instance(
                "Last contact with the leader",
                "The time since each server last heard from the leader. It grows on a server that is cut "
                "off.",
                "ms",
                f"consul_raft_leader_lastContact{servers}",
            ),
            by_instance(
                "Raft term",
                "Each election raises the term. If it keeps rising, look for a slow disk, a busy CPU or a "
                "bad network between the servers.",
                "none",
                f"consul_raft_term{servers}",
            ),
        ],
        [
            by_instance(
                "Connected proxies",
                "The sidecars and gateways that get their configuration from each server. A server "
                "refuses more than --max-proxies.",
                "none",
                f"weft_mesh_proxies{servers}",
            ),
            chart(
                "Configuration changes",
                "Changes of configuration that the proxies receive per second, by what they did with them.",
                "ops",
                {"{{result}}": rate("weft_config_deltas_total", CLUSTER, "result")},
            ),
            chart(
                "Certificates",
                "Certificates that the proxies obtain per second, and failed attempts. If failures last, "
                "certificates expire and calls fail.",
                "ops",
                certificates,
            ),
        ],
        [
            by_instance(
                "CPU",
                "The CPU time of each server. 100 % is one core. A server does most of its work on one "
                "core, so it is saturated near that.",
                "percentunit",
                rate("process_cpu_seconds_total", where, "instance"),
            ),
            by_instance(
                "Memory",
                "The resident memory of each server. It grows with the catalog, the connected proxies and "
                "their reports.",
                "bytes",
                f"process_resident_memory_bytes{servers}",
            ),
            chart(
                "Catalog",
                "The rows in the main tables of the catalog. Steady growth may mean that something "
                "registers and never deregisters.",
                "short",
                {table: f"max(consul_state_{table}{servers})" for table in tables},
            ),
        ],
        [
            chart(
                "Age of imports",
                "How old the services are that this cluster has imported from each peer. It is 0 while "
                "the peering works. Otherwise, see `weft peering status`.",
                "s",
                {"{{peer}}": f"min by (peer) (weft_peering_import_age_seconds{servers})"},
                "No peers",
            ),
            chart(
                "Exceeded limits",
                "How often per second clients exceed a limit of the servers, by the kind of limit.",
                "ops",
                {"{{limit_type}}": limits},
            ),
            chart(
                "Versions",
                "The number of processes that run each version of Weft. After an upgrade, one version "
                "should be left.",
                "none",
                {"{{job}} {{version}}": versions},
            ),
        ],
    )


def files() -> dict[Path, str]:
    encoder = JSONEncoder(sort_keys=True, indent=1, ensure_ascii=False)
    built = (make().build() for make in (mesh, service, control_plane))
    return {FOLDER / f"{dashboard.uid}.json": encoder.encode(dashboard) + "\n" for dashboard in built}


if __name__ == "__main__":
    for path, text in files().items():
        path.write_text(text, encoding="utf-8")
