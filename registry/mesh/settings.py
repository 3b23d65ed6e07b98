"""Merges a proxy's settings for its upstreams. Later sources win:

    proxy-defaults Config < the caller's UpstreamConfig.Defaults < its Overrides < its registration

An upstream's settings apply to all its targets. Settings for a target's own service override them.
"""

import dataclasses
from typing import Any, TypeVar

from weft.kernel.instance_names import service_of
from weft.kernel.peers import qualified
from weft.kernel.ports import split_port, with_port

from ..catalog.proxy_config import NOTHING, parse_object, read_upstream
from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.services import Proxy
from ..config_entries.errors import InvalidEntry
from ..config_entries.schema import read
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults, UpstreamConfig

T = TypeVar("T")


class UpstreamSettings:
    def __init__(self, state: State, proxy: Proxy) -> None:
        shared = get_config(state, ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME)
        own = get_config(state, ServiceDefaults.KIND, proxy.destination_service)
        upstreams = own.upstreams if isinstance(own, ServiceDefaults) else None
        wide = of_config(shared.config) if isinstance(shared, ProxyDefaults) else NOTHING
        for entry in (shared, own):
            if isinstance(entry, ProxyDefaults | ServiceDefaults) and entry.mesh_gateway:
                wide = merged(wide, UpstreamConfig(mesh_gateway=entry.mesh_gateway))
        wide = merged(wide, _of_rest(proxy.rest_json))
        self._wide = merged(wide, upstreams.defaults if upstreams and upstreams.defaults else NOTHING)
        self._overrides = {qualified(it.name, it.peer): it for it in upstreams.overrides} if upstreams else {}
        self._registered = {it.name: it for it in proxy.upstreams}

    def of(self, upstream: str, service: str) -> UpstreamConfig:
        """The settings for calls to `upstream` that reach `service`. Either name may end in `@peer`, and
        `upstream` also in `:port`."""
        port = split_port(upstream)[1]
        config, reached = merged(_at(self._wide, port), self._about(upstream)), with_port(service, port)
        return config if service == service_of(upstream) else merged(config, self._about(reached))

    def _about(self, upstream: str) -> UpstreamConfig:
        service, port = service_of(upstream), split_port(upstream)[1]
        config, row = _at(self._overrides.get(service, NOTHING), port), self._registered.get(upstream)
        if row is None:
            return config
        return merged(merged(config, read_upstream(row.config_json, "Config")), _of_rest(row.rest_json))


def _at(config: UpstreamConfig, port: str) -> UpstreamConfig:
    """A protocol or a health check that was written for a whole service describes its default port."""
    return dataclasses.replace(config, protocol="", active=None) if port else config


def gateway_mode(config: UpstreamConfig) -> str:
    return config.mesh_gateway.mode if config.mesh_gateway else ""


def _of_rest(rest_json: bytes) -> UpstreamConfig:
    """Reads a registration's MeshGateway setting, which was stored without validation."""
    value = parse_object(rest_json, "Proxy").get("MeshGateway")
    return of_config({"MeshGateway": value}) if value else NOTHING


def merged(wide: T, narrow: T) -> T:
    """Merges recursively. Each field that `narrow` sets overrides the field of `wide`."""
    if wide is narrow or narrow is NOTHING:
        return wide
    changes: dict[str, Any] = {}
    for it in dataclasses.fields(narrow):  # type: ignore[arg-type]
        value, before = getattr(narrow, it.name), getattr(wide, it.name)
        if dataclasses.is_dataclass(value) and before is not None:
            value = merged(before, value)
        if value != it.default:
            changes[it.name] = value
    return dataclasses.replace(wide, **changes)  # type: ignore[type-var]


def of_config(config: object) -> UpstreamConfig:
    """Reads the Config of proxy-defaults. An invalid Config is ignored, since it may be for other proxies."""
    try:
        return dataclasses.replace(read(UpstreamConfig, config, "Config", is_lenient=True), protocol="")
    except InvalidEntry:
        return NOTHING
