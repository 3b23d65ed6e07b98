"""Checks that every chain still compiles after a config entry changes."""

from collections.abc import Iterable, Iterator

from ..config_entries.canary import ServiceCanary
from ..config_entries.entry import Entry
from ..config_entries.routing import ServiceResolver, ServiceRouter, ServiceSplitter
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults
from .chain import EntryKey
from .compile import Lookup, compile_chain

ROUTING = (ServiceRouter.KIND, ServiceSplitter.KIND, ServiceResolver.KIND)
KINDS = (*ROUTING, ServiceDefaults.KIND, ProxyDefaults.KIND)
"""The kinds of config entry whose change can break a discovery chain."""


def check_chains(kind: str, name: str, datacenter: str, lookup: Lookup, routing: Iterable[Entry]) -> None:
    """Raises ImpossibleChain if a change to the config entry (`kind`, `name`) breaks a discovery chain.
    `lookup` and `routing` must already reflect the change."""
    for service in affected_services([(kind, name)], routing):
        compile_chain(service, datacenter, lookup)


def affected_services(changed: Iterable[EntryKey], routing: Iterable[Entry]) -> list[str]:
    keys = [(kind, name) for kind, name in changed if kind in (*KINDS, ServiceCanary.KIND)]
    entries = list(routing) if keys else []
    names = {name for kind, name in keys if kind != ProxyDefaults.KIND}
    if any(kind == ProxyDefaults.KIND for kind, _ in keys):
        names.update(entry.name for entry in entries)
    return sorted(services_routing_to(names, entries))


def services_routing_to(names: set[str], routing: Iterable[Entry]) -> set[str]:
    callers: dict[str, set[str]] = {}
    for entry in routing:
        for other in _referenced_services(entry):
            callers.setdefault(other, set()).add(entry.name)
    services = set(names)
    waiting = list(names)
    while waiting:
        for other in callers.get(waiting.pop(), ()):
            if other not in services:
                services.add(other)
                waiting.append(other)
    return services


def _referenced_services(entry: Entry) -> Iterator[str]:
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
            yield from (leg[0] for leg in failover.expand_targets(entry.name, ""))
