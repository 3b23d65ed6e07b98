"""Checks that every chain still compiles after a config entry changes."""

from collections.abc import Iterable, Iterator

from ..config_entries.entry import Entry
from ..config_entries.routing import ServiceResolver, ServiceRouter, ServiceSplitter
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults
from .compile import Lookup, compile_chain

ROUTING = (ServiceRouter.KIND, ServiceSplitter.KIND, ServiceResolver.KIND)
KINDS = (*ROUTING, ServiceDefaults.KIND, ProxyDefaults.KIND)
"""The kinds of config entry whose change can break a discovery chain."""


def check_chains(kind: str, name: str, datacenter: str, lookup: Lookup, routing: Iterable[Entry]) -> None:
    """Raises ImpossibleChain if a change to the config entry (`kind`, `name`) breaks a discovery chain.
    `lookup` and `routing` must already reflect the change."""
    for service in affected_services(kind, name, routing):
        compile_chain(service, datacenter, lookup)


def affected_services(kind: str, name: str, routing: Iterable[Entry]) -> list[str]:
    """Returns the services whose discovery chains may depend on the config entry (`kind`, `name`)."""
    if kind not in KINDS:
        return []
    entries = list(routing)
    return sorted({it.name for it in entries} if kind == ProxyDefaults.KIND else _upstream_of(name, entries))


def _upstream_of(name: str, entries: list[Entry]) -> set[str]:
    """Returns the service, and all services whose chains can lead to it."""
    callers: dict[str, set[str]] = {}
    for entry in entries:
        for other in _names(entry):
            callers.setdefault(other, set()).add(entry.name)
    services, waiting = {name}, [name]
    while waiting:
        for other in callers.get(waiting.pop(), ()):
            if other not in services:
                services.add(other)
                waiting.append(other)
    return services


def _names(entry: Entry) -> Iterator[str]:
    """Yields the services that a config entry routes to. "" stands for its own service."""
    if isinstance(entry, ServiceRouter):
        for to in (route.destination for route in entry.routes if route.destination):
            yield to.service
            yield from (mirror.service for mirror in to.mirrors)
    elif isinstance(entry, ServiceSplitter):
        yield from (split.service for split in entry.splits)
    elif isinstance(entry, ServiceResolver):
        if entry.redirect:
            yield entry.redirect.service
        for failover in entry.failover.values():
            yield from (leg[0] for leg in failover.legs(entry.name, ""))
