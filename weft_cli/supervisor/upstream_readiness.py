"""Asks a running sidecar for its state, such as the upstreams without a healthy instance."""

import contextlib
import http.client
import json
from collections.abc import Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any

from weft.kernel.addresses import port_of
from weft.kernel.outgoing.connecting import HttpConnection
from weft.protocol.instance_states import State

from .instance import Upstream

TIMEOUT_S = 1.0
UPSTREAMS_S = 15.0  # the longest wait for upstreams, since two services may be waiting for each other
NO_LISTENER = ":0"


def fetch_unready_upstreams(ready: Path) -> list[str]:
    snapshot = get_admin_json(ready, "/config").get("snapshot")
    return unready_upstreams(snapshot) if snapshot else []


def listener_problem(ready: Path, upstreams: Sequence[Upstream]) -> str:
    """Returns why the sidecar does not listen for exactly these upstreams, or "" if it does.

    `ready` is the sidecar's ready file, which names its admin port.
    """
    config = get_admin_json(ready, "/config")
    switch = config.get("switch") or {}
    configured = (config.get("snapshot") or {}).get("upstreams", {})
    wanted = {upstream.service: upstream.address for upstream in upstreams}
    if {
        name: upstream["listen"] for name, upstream in configured.items() if upstream["listen"] != NO_LISTENER
    } != wanted:
        return "the sidecar did not get its new upstreams; see: weft proxies"
    for worker in switch.get("workers") or [switch]:
        for name, address in wanted.items():
            if worker.get("listeners", {}).get(name) != address:
                return f"the sidecar cannot listen on {address} for {name}; its log has the reason"
    return ""


def is_dialed_directly(ready: Path) -> bool:
    snapshot = get_admin_json(ready, "/config").get("snapshot")
    return bool(snapshot and snapshot["inbound"].get("dialed_directly"))


def public_port(ready: Path) -> int:
    snapshot = get_admin_json(ready, "/config").get("snapshot")
    return port_of(snapshot["inbound"]["listen"]) if snapshot else 0


def get_admin_json(ready: Path, path: str) -> dict[str, Any]:
    """GETs JSON from the admin port that the ready file names. Returns {} if no sidecar responds."""
    try:
        file = ready.stat()
        sidecar = HttpConnection(_admin_address(ready, file.st_ino, file.st_mtime_ns), timeout=TIMEOUT_S)
        with contextlib.closing(sidecar):
            sidecar.request("GET", path)
            return dict(json.load(sidecar.getresponse()))
    except OSError, http.client.HTTPException, ValueError:
        return {}


@lru_cache(maxsize=1)
def _admin_address(ready: Path, *_version: int) -> str:
    """Reads each ready file only once, so that a disk that hangs later does not stop the health checks."""
    return str(json.loads(ready.read_text())["admin"])


def _may_serve(instance: Mapping[str, Any]) -> bool:
    """Whether an upstream instance counts as ready: it is healthy, or its state is still unknown.

    The sidecar dials an unknown instance only for a call, so waiting would not reveal its state.
    """
    return bool(instance["healthy"]) or instance.get("state") == State.UNKNOWN


def unready_upstreams(snapshot: Mapping[str, Any]) -> list[str]:
    """Returns the upstreams that have no healthy instance, not even through fail-over. Omits upstreams in a
    cluster with which there is no peering yet."""
    targets = snapshot["targets"]
    live = {name for name, target in targets.items() if any(map(_may_serve, target["instances"]))}
    served = live | {name for name, target in targets.items() if live.intersection(target["failover"])}
    joined = {"", *(peer["peer"] for peer in snapshot.get("peers", {}).values())}
    possible = {name for name, target in targets.items() if target.get("peer", "") in joined}
    # Skip the implicit upstreams of a transparent proxy: the application may need none of them.
    # Skip single instances too: a cluster must start without some of its members.
    led_to = {
        name: _route_targets(upstream)
        for name, upstream in snapshot["upstreams"].items()
        if upstream.get("listen") != NO_LISTENER and "/" not in name
    }
    return [name for name, its in led_to.items() if its & possible and not its & served]


def _route_targets(upstream: Mapping[str, Any]) -> set[str]:
    return {split["target"] for route in upstream["routes"] for split in route["splits"]}
