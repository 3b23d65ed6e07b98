"""Gives each planned transparent proxy its own listener port, so any two services can share a machine."""

from collections.abc import Iterator
from itertools import chain, cycle

from weft.answers import Json
from weft.protocol.transparent import LISTENER_PORT, TRANSPARENT

from .plan import Level, Plan

PORT_KEY = "OutboundListenerPort"
# The ports to assign after the default one: above the egress proxy and xDS ports, below SIDECAR_PORTS.
FURTHER_PORTS = range(15_101, 21_000)


def assign_ports(plan: Plan) -> None:
    """Gives each transparent proxy in the plan a listener port that no other service uses, if possible.

    A configured port stays, unless an earlier definition in the same folder uses it.
    """
    proxies = {
        file: _proxy(definition)
        for file, definition in plan.definitions.items()
        if _proxy(definition).get("Mode") == TRANSPARENT
    }
    taken = {str(port) for definition in plan.definitions.values() for port in _ports(definition)}
    free = cycle(
        [number for number in chain([LISTENER_PORT], FURTHER_PORTS) if str(number) not in taken] or [0]
    )
    claims = set[tuple[str, str]]()
    has_others = False
    for file, proxy in sorted(proxies.items()):
        port = proxy.get("TransparentProxy", {}).get(PORT_KEY)
        claim = file.rpartition("/")[0], str(port)
        if not port or claim in claims:
            port = next(free)
        claims.add(claim)
        if port != LISTENER_PORT:
            proxy["TransparentProxy"] = {PORT_KEY: port}
            has_others = True
    if has_others:
        text = f"Where a definition has an {PORT_KEY}, give it to `weft redirect hold` as --redirect-port."
        plan.note(Level.TODO, "", text)


def _proxy(definition: Json) -> Json:
    proxy: Json = definition.get("Connect", {}).get("SidecarService", {}).get("Proxy", {})
    return proxy


def _ports(definition: Json) -> Iterator[object]:
    proxy = _proxy(definition)
    yield from (definition.get("Port"), proxy.get("LocalServicePort"))
    yield proxy.get("TransparentProxy", {}).get(PORT_KEY)
    yield from (upstream.get("LocalBindPort") for upstream in proxy.get("Upstreams", ()))
