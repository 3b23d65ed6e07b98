"""Parses the opaque `Config` objects of a proxy and its upstreams.

Keys are compared without case and underscores, as Consul's decoder does. A key that Weft does not read is
echoed and has no effect; a key that it reads must have a valid value.
"""

import ipaddress
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from weft.formats.json_fields import canonical_key, require_type
from weft.kernel.text import as_number
from weft.protocol.transparent import ADDRESSES_MAX, LISTENER_PORT, parse_real_address

from ..config_entries.fields import DAY_MS
from ..config_entries.schema import read
from ..config_entries.service_defaults import PROTOCOLS, UpstreamConfig
from ..errors import InvalidCommand
from .limits import JSON_BYTES_MAX

DEFAULT_PROTOCOL = "grpc"
NO_CONFIG = UpstreamConfig()
ENVOY_KEYS = ("envoy_prometheus_bind_addr", "envoy_ready_bind_addr", "envoy_stats_tags")  # for its bootstrap
LOCAL_TIMEOUTS = {"local_connect_timeout_ms": 60_000, "local_request_timeout_ms": DAY_MS}  # with their limits
METHOD_METRICS = "method_metrics"
_UNREAD_LIMITS = {  # Consul's keys that narrow or guard, with the field of service-defaults that does it here
    "max_inbound_connections": "MaxInboundConnections",
    "max_request_headers_kb": "MaxRequestHeadersKB",
    "envoy_public_listener_json": "ExtAuthz or RateLimits",
}
_JSON_DEPTH_MAX = 32  # json.loads recurses per level; nothing sensible nests deeper


@dataclass(frozen=True, slots=True)
class ProxySettings:
    """The parsed Proxy.Config. An empty `bind_*` field defaults to the service registration's value, and an
    empty `egress_*` field to the egress config entry's."""

    protocol: str = ""  # if empty, the sidecar detects the protocol from a connection's first bytes
    bind_address: str = ""
    bind_port: int = 0
    egress_bind_address: str = ""
    egress_bind_port: int = 0
    wan_bind_address: str = ""  # a mesh gateway's outside listener
    wan_bind_port: int = 0


def read_proxy(config_json: bytes, field: str, *, is_gateway: bool = False) -> ProxySettings:
    """Parses Proxy.Config. Raises InvalidCommand, naming `field` and the key."""
    config = _Section(config_json, field)
    return ProxySettings(
        protocol=config.get_choice("protocol", PROTOCOLS, ""),
        bind_address=config.ip_address("bind_address"),
        bind_port=config.get_int("bind_port", 0, 65_535, 0),
        egress_bind_address=config.ip_address("egress_bind_address"),
        egress_bind_port=config.get_int("egress_bind_port", 0, 65_535, 0),
        wan_bind_address=config.ip_address("wan_bind_address") if is_gateway else "",
        wan_bind_port=config.get_int("wan_bind_port", 0, 65_535, 0) if is_gateway else 0,
    )


@dataclass(frozen=True, slots=True)
class TransparentSettings:
    port: int
    addresses: dict[str, str]  # a real `address:port` -> `orders` or `orders@west`


def read_transparent(rest_json: bytes) -> TransparentSettings:
    """Parses Proxy.TransparentProxy. Raises InvalidCommand."""
    section = _Section(rest_json, "Proxy").section("TransparentProxy")
    section.refuse_if_set(
        "DialedDirectly",
        "is not supported in a registration; set it in service-defaults, or list the addresses in Addresses",
    )
    addresses = section.get_string_map("Addresses", ADDRESSES_MAX)
    for address in addresses:
        try:
            parse_real_address(address)
        except ValueError as error:
            raise InvalidCommand(f"Proxy.TransparentProxy.Addresses {address[:64]!r}: {error}") from None
    port = section.get_int("OutboundListenerPort", 0, 65_535, 0) or LISTENER_PORT
    return TransparentSettings(port, addresses)


def local_timeouts(config: Mapping[str, object]) -> dict[str, int]:
    """Returns the local connect and request timeouts that a Proxy.Config sets, in ms by key.

    It skips invalid values, which a stored Config may have.
    """
    values = {canonical_key(key): as_number(value) for key, value in config.items()}
    return {
        name: int(ms)
        for name, maximum in LOCAL_TIMEOUTS.items()
        if isinstance(ms := values.get(canonical_key(name)), int | float)
        and not isinstance(ms, bool)
        and 0 <= ms <= maximum
    }


def dropped_limits(config: Mapping[str, object]) -> dict[str, str]:
    """Returns the keys of a proxy's Config that set a limit or a guard to no effect, each with the remedy."""
    keys = {canonical_key(key): key for key, value in config.items() if value}
    dropped = {
        key: f"has no effect; set {field} in service-defaults"
        for name, field in _UNREAD_LIMITS.items()
        if (key := keys.get(canonical_key(name)))
    }
    for name, maximum in LOCAL_TIMEOUTS.items():
        if (key := keys.get(canonical_key(name))) and name not in local_timeouts(config):
            dropped[key] = f"has no effect; give a number up to {maximum}"
    return dropped


def metrics_settings(config: Mapping[str, object]) -> dict[str, bool]:
    """Returns the METHOD_METRICS setting of a proxy's Config, or {} if it is absent or not a boolean."""
    value = {canonical_key(key): setting for key, setting in config.items()}.get(
        canonical_key(METHOD_METRICS)
    )
    return {METHOD_METRICS: value} if isinstance(value, bool) else {}


def read_upstream(config_json: bytes, field: str) -> UpstreamConfig:
    """Parses an upstream's Config. Raises InvalidCommand, naming `field` and the key."""
    if not config_json:
        return NO_CONFIG
    return read(UpstreamConfig, parse_object(config_json, field), field, is_lenient=True)


class _Section:
    """Reads the values of one JSON object, ignoring case and underscores in its keys."""

    def __init__(self, raw: bytes | dict[str, Any], field: str) -> None:
        self._field = field
        loaded = parse_object(raw, field) if isinstance(raw, bytes) else raw
        self._values = {canonical_key(key): value for key, value in loaded.items()}

    def _get(self, key: str) -> Any:
        return self._values.get(canonical_key(key))

    def _field_error(self, key: str, reason: str) -> InvalidCommand:
        return InvalidCommand(f"{self._field}.{key}: {reason}")

    def section(self, key: str) -> _Section:
        path = f"{self._field}.{key}"
        return _Section(require_type(self._get(key), dict, InvalidCommand, f"{path}:"), path)

    def get_string(self, key: str) -> str:
        return require_type(self._get(key), str, InvalidCommand, f"{self._field}.{key}:")

    def get_string_map(self, key: str, maximum: int) -> dict[str, str]:
        value = self._get(key) or {}
        if not isinstance(value, dict) or not all(isinstance(item, str) for item in value.values()):
            raise self._field_error(key, "must be an object of strings")
        if len(value) > maximum:
            raise self._field_error(key, f"more than {maximum}")
        return value

    def refuse_if_set(self, key: str, reason: str) -> None:
        if self._get(key):
            raise self._field_error(key, reason)

    def ip_address(self, key: str) -> str:
        value = self.get_string(key)
        try:
            return str(ipaddress.ip_address(value)) if value else ""
        except ValueError:
            raise self._field_error(key, f"{value[:64]!r} is not an IP address") from None

    def get_choice(self, key: str, choices: tuple[str, ...], default: str) -> str:
        value = self.get_string(key).lower()
        if not value:
            return default
        if value not in choices:
            raise self._field_error(key, f"{value[:40]!r} is not supported; use {' or '.join(choices)}")
        return value

    def get_int(self, key: str, minimum: int, maximum: int, default: int) -> int:
        value = self._get(key)
        if value is None:
            return default
        if isinstance(value, float) and value.is_integer():
            value = int(value)  # HCL and Go clients write every number as a float
        if not isinstance(value, int) or isinstance(value, bool) or not minimum <= value <= maximum:
            raise self._field_error(key, f"must be an integer from {minimum} to {maximum}")
        return value


def parse_object(raw: bytes, field: str) -> dict[str, Any]:
    """Parses a JSON object. Empty input gives {}. Raises InvalidCommand."""
    if len(raw) > JSON_BYTES_MAX:
        raise InvalidCommand(f"{field}: over {JSON_BYTES_MAX} bytes of JSON")
    if not raw:
        return {}
    if _nesting_depth(raw) > _JSON_DEPTH_MAX:
        raise InvalidCommand(f"{field}: nests deeper than {_JSON_DEPTH_MAX}")
    try:
        value = json.loads(raw)
    except ValueError:
        raise InvalidCommand(f"{field}: is not JSON") from None
    if not isinstance(value, dict):
        raise InvalidCommand(f"{field}: must be a JSON object")
    return value


def _nesting_depth(raw: bytes) -> int:
    """Estimates the nesting depth by counting brackets, including those inside strings."""
    depth = 0
    deepest = 0
    for octet in raw:
        if octet in b"[{":
            depth += 1
            deepest = max(deepest, depth)
        elif octet in b"]}":
            depth -= 1
    return deepest
