"""How a proxy uses its upstreams: what several places say, the narrower over the wider.

    proxy-defaults Config < service-defaults UpstreamConfig.Defaults < its Overrides < the registration

of the proxy's own service; what is said of the upstream that a call was made to holds for all targets that it
leads to, unless something is said of the target's own service.
"""

import dataclasses
from typing import Any, TypeVar

from weft.kernel.peers import qualified

from ..catalog.proxy_config import NOTHING, parse_object, read_upstream
from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.services import Proxy
from ..config_entries.errors import InvalidEntry
from ..config_entries.schema import read
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults, UpstreamConfig

T = TypeVar("T")


class UpstreamSettings:
    """What one proxy was told about its upstreams."""

    def __init__(self, state: State, proxy: Proxy) -> None:
        shared = get_config(state, ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME)
        own = get_config(state, ServiceDefaults.KIND, proxy.destination_service)
        said = own.upstreams if isinstance(own, ServiceDefaults) else None
        wide = of_config(shared.config) if isinstance(shared, ProxyDefaults) else NOTHING
        for entry in (shared, own):
            if isinstance(entry, ProxyDefaults | ServiceDefaults) and entry.mesh_gateway:
                wide = merged(wide, UpstreamConfig(mesh_gateway=entry.mesh_gateway))
        wide = merged(wide, _of_rest(proxy.rest_json))
        self._wide = merged(wide, said.defaults if said and said.defaults else NOTHING)
        self._overrides = {qualified(it.name, it.peer): it for it in said.overrides} if said else {}
        self._registered = {it.destination: it for it in proxy.upstreams}

    def of(self, upstream: str, service: str) -> UpstreamConfig:
        """For calls to an upstream that end at instances of this service. Both may be as `orders@west`."""
        found = merged(self._wide, self._about(upstream))
        return found if service == upstream else merged(found, self._about(service))

    def _about(self, service: str) -> UpstreamConfig:
        found, row = self._overrides.get(service, NOTHING), self._registered.get(service)
        if row is None:
            return found
        return merged(merged(found, read_upstream(row.config_json, "Config")), _of_rest(row.rest_json))


def gateway_mode(told: UpstreamConfig) -> str:
    return told.mesh_gateway.mode if told.mesh_gateway else ""


def _of_rest(rest_json: bytes) -> UpstreamConfig:
    """The MeshGateway of a registration. It is stored unchecked."""
    said = parse_object(rest_json, "Proxy").get("MeshGateway")
    return of_config({"MeshGateway": said}) if said else NOTHING


def merged(wide: T, narrow: T) -> T:
    """Field by field, into nested objects: what the narrower one says, else the wider."""
    if wide is narrow or narrow is NOTHING:
        return wide
    changes: dict[str, Any] = {}
    for it in dataclasses.fields(narrow):  # type: ignore[arg-type]
        said, before = getattr(narrow, it.name), getattr(wide, it.name)
        if dataclasses.is_dataclass(said) and before is not None:
            said = merged(before, said)
        if said != it.default:
            changes[it.name] = said
    return dataclasses.replace(wide, **changes)  # type: ignore[type-var]


def of_config(config: object) -> UpstreamConfig:
    """Of proxy-defaults: written for proxies of other makes too, so what cannot be read says nothing."""
    try:
        return dataclasses.replace(read(UpstreamConfig, config, "Config", is_lenient=True), protocol="")
    except InvalidEntry:
        return NOTHING
