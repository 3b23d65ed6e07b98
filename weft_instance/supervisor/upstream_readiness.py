"""Whether a sidecar can serve its upstreams: it listens for them, and they have a healthy instance."""

from collections.abc import Mapping, Sequence
from typing import Any

from sidecar.config.snapshot import Snapshot

from .instance import Upstream


def workers_of(status: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """`status` is the switch's."""
    return status.get("workers") or [status]


def listener_problem(
    snapshot: Snapshot | None, status: Mapping[str, Any], upstreams: Sequence[Upstream]
) -> str:
    """Returns why the sidecar does not listen for exactly these upstreams, or "" if it does."""
    configured = snapshot.upstreams if snapshot else {}
    wanted = {upstream.service: upstream.address for upstream in upstreams}
    if {
        name: str(upstream.listen) for name, upstream in configured.items() if upstream.has_listener
    } != wanted:
        return "the sidecar did not get its new upstreams; see: weft proxies"
    for worker in workers_of(status):
        for name, address in wanted.items():
            if worker.get("listeners", {}).get(name) != address:
                return f"the sidecar cannot listen on {address} for {name}; its log has the reason"
    return ""


def unready_upstreams(snapshot: Snapshot) -> list[str]:
    """Returns the upstreams that have no healthy instance, not even through fail-over. Omits upstreams in a
    cluster with which there is no peering yet."""
    targets = snapshot.targets
    # The sidecar dials an unknown instance only for a call, so waiting would not reveal its state.
    live = {
        name
        for name, target in targets.items()
        if any(instance.healthy or instance.is_unknown for instance in target.instances)
    }
    served = live | {name for name, target in targets.items() if live.intersection(target.failover)}
    joined = {"", *(domain.peer for domain in snapshot.peers.values())}
    possible = {name for name, target in targets.items() if target.peer in joined}
    # Skip the implicit upstreams of a transparent proxy: the application may need none of them.
    # Skip single instances too: a cluster must start without some of its members.
    led_to = {
        name: {split.target for route in upstream.routes for split in route.splits}
        for name, upstream in snapshot.upstreams.items()
        if upstream.has_listener and "/" not in name
    }
    return [name for name, its in led_to.items() if its & possible and not its & served]
