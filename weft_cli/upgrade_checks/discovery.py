"""Finds the services whose callers use `--mesh-discovery`, and so will send them another `Host`."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any

from ..client.api import ApiClient
from ..supervisor.picked_ports import PORTS, first_choice
from .finding import Finding
from .registrations import proxy_rows

SKIPPED_PORTS_MAX = 16  # a supervisor takes the next port while one is in use


def check_hosts_of_rows(api: ApiClient) -> Iterator[Finding]:
    """Only the application knows whether it has a list of allowed hosts."""
    callers: dict[str, set[str]] = defaultdict(set)
    for row in proxy_rows(api):
        proxy = row["ServiceProxy"]
        for upstream in proxy.get("Upstreams") or ():
            if _is_discovered(upstream, proxy.get("DestinationServiceID", "")):
                callers[upstream["DestinationName"]].add(proxy["DestinationServiceName"])
    for callee, names in sorted(callers.items()):
        text = (
            f"with --mesh-discovery, {', '.join(sorted(names))} will call {callee} at hosts in "
            f"127.128.0.0/9 instead of 127.0.0.1; first admit them in the allowed hosts of {callee} "
            "and in its callers' no_proxy, if they have such lists"
        )
        yield Finding("discovery-host", callee, text, blocks=False)


def _is_discovered(upstream: Mapping[str, Any], instance_id: str) -> bool:
    """0.5.0 does not mark such an upstream, but picks its port by a hash of the instance and the service."""
    port = upstream.get("LocalBindPort", 0)
    expected = first_choice(f"{instance_id} to {upstream['DestinationName']}")
    return port in PORTS and (port - expected) % len(PORTS) <= SKIPPED_PORTS_MAX
