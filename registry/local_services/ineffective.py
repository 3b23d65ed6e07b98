"""Finds and refuses limits and access controls in a proxy's registration that have no effect. Sans-IO."""

from collections.abc import Iterator

from weft.answers import Json

from ..catalog.proxy_config import dropped_limits, parse_object
from ..catalog.tables.services import Service
from ..config_entries.schema import read
from ..config_entries.service_defaults import NEEDS_INTERVAL, UpstreamConfig
from .errors import InvalidDefinition


def ineffective_in_json(proxy: Json) -> Iterator[str]:
    """`proxy` is a registration's `Proxy`, as the API shows it."""
    if proxy.get("EnvoyExtensions"):
        yield "Proxy.EnvoyExtensions: has no effect; for an authorizer, set ExtAuthz in service-defaults"
    if proxy.get("MutualTLSMode") == "strict":
        yield "Proxy.MutualTLSMode: has no effect in a registration; set it in service-defaults"
    for key, text in dropped_limits(proxy.get("Config") or {}).items():
        yield f"Proxy.Config.{key}: {text}"
    for upstream in proxy.get("Upstreams") or ():
        check = read(UpstreamConfig, upstream.get("Config") or {}, "Config", is_lenient=True).passive
        for name in check.rates_without_interval if check else ():
            yield f"the upstream {upstream['DestinationName']}: PassiveHealthCheck.{name}: {NEEDS_INTERVAL}"


def refuse_ineffective(row: Service, stored: Service | None) -> None:
    """Raises InvalidDefinition for such a setting, unless the instance is registered with it already."""
    for text in ineffective_in_row(row):
        if text not in ineffective_in_row(stored):
            raise InvalidDefinition(text)


def ineffective_in_row(row: Service | None) -> list[str]:
    if row is None or row.proxy is None:
        return []
    upstreams = [
        {"DestinationName": upstream.name, "Config": parse_object(upstream.config_json, "Config")}
        for upstream in row.proxy.upstreams
    ]
    settings = {"Config": parse_object(row.proxy.config_json, "Proxy.Config"), "Upstreams": upstreams}
    return list(ineffective_in_json(parse_object(row.proxy.rest_json, "Proxy") | settings))
