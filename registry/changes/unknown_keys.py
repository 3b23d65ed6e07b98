"""Names the keys of a proxy's free-form `Config` that have no effect."""

from collections.abc import Mapping

from weft.formats.json_fields import canonical_key
from weft.protocol.supervised import PUBLIC_PORTS_KEY, SUPERVISED_KEY

from ..catalog.proxy_config import ENVOY_KEYS, ProxySettings, dropped_limits, local_timeouts, metrics_settings
from .remarks import Remarks, remark_on

_UPSTREAM_LIMITS = frozenset(map(canonical_key, ("limits", "passive_health_check")))


def ignored_config(config: Mapping[str, object]) -> Remarks:
    """Yields (path, message) for each key of a registration's Proxy.Config that has no effect."""
    return unknown_keys("Proxy.Config", config, {*ProxySettings.__slots__, SUPERVISED_KEY, PUBLIC_PORTS_KEY})


def unknown_keys(path: str, config: Mapping[str, object], read: set[str]) -> Remarks:
    known = set(map(canonical_key, (*read, *ENVOY_KEYS, *local_timeouts(config), *metrics_settings(config))))
    dropped = dropped_limits(config)
    for key in (key for key in config if canonical_key(key) not in known):
        text = dropped.get(key, "has no effect: Weft does not read this key, or a value is invalid")
        is_limit = key in dropped or (canonical_key(key) in _UPSTREAM_LIMITS and _sets_value(config[key]))
        yield remark_on(f"{path}.{key[:100]}", text, is_flaw=is_limit)


def _sets_value(setting: object) -> bool:
    return any(setting.values()) if isinstance(setting, Mapping) else bool(setting)
