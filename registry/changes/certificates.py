"""Finds the hosts that a change leaves without a valid certificate."""

from collections.abc import Iterator
from contextlib import suppress

from cryptography import x509

from weft.kernel.host_names import host_names
from weft.pb.mesh.v1.mesh_pb2 import Ingress
from weft.proxy_rules.filters import rules_of

from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.services import API_GATEWAY, INGRESS_GATEWAY
from ..config_entries.ingress_parts import ANY
from ..discovery_chain.chain import EntryKey
from ..mesh.gateways.ingress import ingress_plan
from .plan import Plan


def uncovered_hosts(plan: Plan, now_ms: int) -> Iterator[tuple[EntryKey, list[str]]]:
    """Yields each gateway with those hosts, as `host:port`."""
    for kind in API_GATEWAY, INGRESS_GATEWAY:
        for row in plan.after[CONFIG_ENTRIES].prefix((kind,)):
            old, new = (_tls_ports(it, kind, row.name, now_ms) for it in (plan.before, plan.after))
            hosts = []
            for port, (routed, names) in new.items():
                was_routed, had = old.get(port, (set(), set()))
                served = {it for it in routed if not it.endswith(ANY)}
                for host in sorted(served if served == routed else served | had):
                    if not _covers(names, host) and (_covers(had, host) or host not in was_routed):
                        hosts.append(f"{host}:{port}")
            yield (kind, row.name), hosts


def _tls_ports(state: State, kind: str, name: str, now_ms: int) -> dict[int, tuple[set[str], set[str]]]:
    """For each port with certificates of its own: the hosts of its routes, and of its valid certificates."""
    ingress = ingress_plan(state, kind, name).resources["ingress"].ingress
    return {
        port.port: ({host for it in rules_of(port) for host in it.hosts}, set(_names(ingress, port, now_ms)))
        for port in ingress.ports
        if port.tls.certificates
    }


def _names(ingress: Ingress, port: Ingress.Port, now_ms: int) -> Iterator[str]:
    for label in port.tls.certificates:
        chain = ingress.certificates[label].chain_pem.encode()
        with suppress(ValueError):  # the entry is missing, or nothing is issued yet
            leaf = x509.load_pem_x509_certificates(chain)[0]
            if leaf.not_valid_before_utc.timestamp() <= now_ms / 1000 < leaf.not_valid_after_utc.timestamp():
                yield from host_names(chain)


def _covers(names: set[str], host: str) -> bool:
    return host in names or "*." + host.partition(".")[2] in names
