"""Merges a proxy's settings for its upstreams. Later sources win:

    proxy-defaults Config < the caller's UpstreamConfig.Defaults < its Overrides < its registration

An upstream's settings apply to all its targets. Settings for a target's own service override them.
"""

import dataclasses
from typing import Any

from weft.protocol.instance_names import service_of
from weft.protocol.peers import qualified
from weft.protocol.ports import split_port, with_port

from ..catalog.proxy_config import NO_CONFIG, parse_object, read_upstream
from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.services import Proxy
from ..config_entries.errors import InvalidEntry
from ..config_entries.schema import read
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults, UpstreamConfig


class UpstreamSettings:
    def __init__(self, state: State, proxy: Proxy) -> None:
        shared = get_config(state, ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME)
        own = get_config(state, ServiceDefaults.KIND, proxy.destination_service)
        upstreams = own.upstreams if isinstance(own, ServiceDefaults) else None
        wide = parse_defaults(shared.config) if isinstance(shared, ProxyDefaults) else NO_CONFIG
        for entry in (shared, own):
            if isinstance(entry, ProxyDefaults | ServiceDefaults) and entry.mesh_gateway:
                wide = merge_settings(wide, UpstreamConfig(mesh_gateway=entry.mesh_gateway))
        wide = merge_settings(wide, _parse_mesh_gateway(proxy.rest_json))
        defaults = upstreams.defaults if upstreams and upstreams.defaults else NO_CONFIG
        self._wide = merge_settings(wide, defaults)
        self._overrides = (
            {qualified(override.name, override.peer): override for override in upstreams.overrides}
            if upstreams
            else {}
        )
        self._registered = {upstream.name: upstream for upstream in proxy.upstreams}

    def resolve(self, upstream: str, service: str) -> UpstreamConfig:
        """The settings for calls to `upstream` that reach `service`. Either name may end in `@peer`, and
        `upstream` also in `:port`."""
        port = split_port(upstream)[1]
        config = merge_settings(_for_port(self._wide, port), self._overrides_for(upstream))
        reached = with_port(service, port)
        if service == service_of(upstream):
            return config
        return merge_settings(config, self._overrides_for(reached))

    def _overrides_for(self, upstream: str) -> UpstreamConfig:
        service = service_of(upstream)
        port = split_port(upstream)[1]
        config = _for_port(self._overrides.get(service, NO_CONFIG), port)
        row = self._registered.get(upstream)
        if row is None:
            return config
        registered = merge_settings(config, read_upstream(row.config_json, "Config"))
        return merge_settings(registered, _parse_mesh_gateway(row.rest_json))


def _for_port(config: UpstreamConfig, port: str) -> UpstreamConfig:
    """Returns `config` without its protocol and active health check if `port` is a named port.

    When written for a whole service, those two settings describe only its default port.
    """
    return dataclasses.replace(config, protocol="", active=None) if port else config


def gateway_mode(config: UpstreamConfig) -> str:
    return config.mesh_gateway.mode if config.mesh_gateway else ""


def _parse_mesh_gateway(rest_json: bytes) -> UpstreamConfig:
    """Reads a registration's MeshGateway setting, which was stored without validation."""
    value = parse_object(rest_json, "Proxy").get("MeshGateway")
    return parse_defaults({"MeshGateway": value}) if value else NO_CONFIG


def merge_settings[T](wide: T, narrow: T) -> T:
    """Merges recursively. Each field that `narrow` sets overrides the field of `wide`."""
    if wide is narrow or narrow is NO_CONFIG:
        return wide
    changes: dict[str, Any] = {}
    for field in dataclasses.fields(narrow):  # type: ignore[arg-type]
        value = getattr(narrow, field.name)
        before = getattr(wide, field.name)
        if dataclasses.is_dataclass(value) and before is not None:
            value = merge_settings(before, value)
        if value != field.default:
            changes[field.name] = value
    return dataclasses.replace(wide, **changes)  # type: ignore[type-var]


def parse_defaults(config: object) -> UpstreamConfig:
    """Reads the Config of proxy-defaults. An invalid Config is ignored, since it may be for other proxies."""
    try:
        return dataclasses.replace(read(UpstreamConfig, config, "Config", is_lenient=True), protocol="")
    except InvalidEntry:
        return NO_CONFIG
