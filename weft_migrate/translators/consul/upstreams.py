"""Upstream settings that have the same name in Consul and Weft, but a different effect."""

from collections.abc import Mapping
from copy import deepcopy

from weft.answers import Json
from weft.formats.json_fields import canonical_key

from .. import traffic
from ..plan import Key, Level, Plan
from ..source import Field

_NO_TCP_LIMIT = "Weft does not limit a caller's TCP connections. Set MaxInboundConnections at the callee."
_NO_SHARED_LIMIT = "It would limit no call. Set MaxConcurrentRequests for each HTTP upstream."


class Defaults:
    def __init__(self, rows: Mapping[Key, Json]) -> None:
        self._rows = rows
        self._shared = rows.get(Key("proxy-defaults", "global"), {})
        self.config: Json = self._shared.get("Config") or {}

    def mode(self, service: str) -> str:
        return str(self._service_defaults(service).get("Mode") or self._shared.get("Mode") or "")

    def protocol(self, service: str) -> str:
        return str(self._service_defaults(service).get("Protocol") or self.config.get("protocol") or "tcp")

    def _service_defaults(self, service: str) -> Json:
        return self._rows.get(Key("service-defaults", service), {})


def translate_upstream_config(plan: Plan, config: Field, supported: Json, protocol: str) -> Json:
    """Returns `supported`, the part of the upstream `config` that Weft accepts, with its limits translated.
    `protocol` is "" if `config` applies to several upstreams."""
    adapted = deepcopy(supported)
    limits = config["Limits"]
    enforcing = config["PassiveHealthCheck"]["EnforcingConsecutive5xx"]
    if 0 < enforcing.integer() < 100:
        plan.note(Level.CHANGED, enforcing, "Weft ejects always or never. The plan ejects always.")
    if not limits["MaxConnections"].integer():
        return adapted
    protocol = config["Protocol"].text(protocol).lower()
    adapted = {key: value for key, value in adapted.items() if canonical_key(key) != "limits"}
    connections = limits["MaxConnections"]
    if protocol in ("", "tcp"):
        plan.drop(connections, _NO_TCP_LIMIT if protocol else _NO_SHARED_LIMIT)
        connections = Field(None, "")
    breakers = traffic.translate_limits(
        plan, protocol, connections, limits["MaxPendingRequests"], limits["MaxConcurrentRequests"]
    )
    return adapted | ({"Limits": breakers} if breakers else {})
