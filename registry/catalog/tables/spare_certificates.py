"""The TLS certificates that an ingress gateway had, and that its entries no longer give it ("spares").

A spare serves until its hosts have a successor. It goes only to the gateway that had it, so a spare gives
nobody a new key. The log keeps every dropped certificate without reading it. The leader then deletes those
that no host needs.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from weft.pb.catalog.v1.acme_pb2 import SetSpareKey
from weft.pb.catalog.v1.command_pb2 import Command

from ...config_entries.acme_certificate import AcmeCertificate
from ...config_entries.ingress_gateways import ApiGateway, IngressGateway, InlineCertificate, tls_settings
from ...config_entries.ingress_parts import certificate_key
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..state import State, WatchKey
from ..table import Table
from .acme_orders import ACME_ORDERS, WATCH_ORDERS, get_order
from .config_entries import CONFIG_ENTRIES, get_config, watch_config_kind

Gateway = ApiGateway | IngressGateway
SPARE = "spare"
WATCH_SPARES: WatchKey = ("spare-certificates",)
_SOURCES = (ApiGateway, IngressGateway, InlineCertificate, AcmeCertificate)
_SOURCE_KEYS = frozenset({WATCH_ORDERS, *(watch_config_kind(source.KIND) for source in _SOURCES)})


class KeyPair(NamedTuple):
    """A certificate with its key, which is sealed under the label `origin`."""

    origin: str
    chain: str = ""
    private_key: str = ""


@dataclass(frozen=True, slots=True, repr=False)
class Spare:
    digest: str  # of the chain
    gateway_kind: str
    gateway: str
    origin: str
    chain: str
    private_key: str
    leaked_for: str = ""  # if its key has leaked: the acme-certificate whose next certificate deletes it

    @property
    def label(self) -> str:
        return f"{SPARE}/{self.digest}"


SPARES: Table[Spare] = Table(
    Layout("spare_certificate", Spare, weigh=lambda row: len(row.chain)),
    place=96,
    key=("digest", "gateway_kind", "gateway"),
    watches=lambda _: (WATCH_SPARES,),
)


def gateway_entries(state: State) -> Iterator[Gateway]:
    for kind in ApiGateway.KIND, IngressGateway.KIND:
        entries = (row.entry for row in state[CONFIG_ENTRIES].prefix((kind,)))
        yield from (entry for entry in entries if isinstance(entry, Gateway))


def labels_by_port(gateway: Gateway) -> dict[int, list[str]]:
    ports: dict[int, list[str]] = {}
    for listener in gateway.listeners:
        if (tls := tls_settings(gateway.tls, listener)) and tls.certificates:
            ports.setdefault(listener.port, []).extend(tls.certificates)
    return ports


def get_key_pair(state: State, label: str) -> KeyPair:
    """Returns the certificate chain and encrypted key that a gateway's certificate label refers to.

    The chain is empty if the config entry is missing, or nothing is issued yet.
    """
    kind, name = certificate_key(label)
    if kind == SPARE:
        rows = state[SPARES].prefix((name,))
        return next((KeyPair(row.origin, row.chain, row.private_key) for row in rows), KeyPair(label))
    if kind == AcmeCertificate.KIND:
        order = get_order(state, name)
        return KeyPair(label, order.chain, order.private_key)
    if isinstance(entry := get_config(state, kind, name), InlineCertificate):
        return KeyPair(label, entry.certificate, entry.private_key)
    return KeyPair(label)


def listener_key_pairs(state: State, gateway: Gateway) -> list[KeyPair]:
    labels = dict.fromkeys(label for port in labels_by_port(gateway).values() for label in port)
    return [pair for label in labels if (pair := get_key_pair(state, label)).chain]


def update_spares(draft: Draft, before: State) -> None:
    """Keeps as spares the certificates that the command took from gateways, and deletes leaked spares.

    A leaked spare is deleted once its replacement is issued. This runs after a whole command, so that the
    order of its writes does not matter.
    """
    if _SOURCE_KEYS.isdisjoint(draft.touched):
        return
    for old in gateway_entries(before):
        if isinstance(new := get_config(draft.state, old.kind, old.name), Gateway):
            kept = {kept_pair.chain for kept_pair in listener_key_pairs(draft.state, new)}
            for pair in (
                old_pair for old_pair in listener_key_pairs(before, old) if old_pair.chain not in kept
            ):
                _save_spare(draft, before, new, pair)
    for order in draft.state[ACME_ORDERS].values():
        if not order.is_leaked and order.chain != get_order(before, order.name).chain:
            draft.delete(
                SPARES, *(spare for spare in draft.state[SPARES].values() if spare.leaked_for == order.name)
            )


def _save_spare(draft: Draft, before: State, gateway: Gateway, pair: KeyPair) -> None:
    kind, name = certificate_key(pair.origin)
    key = hashlib.sha256(pair.chain.encode()).hexdigest()[:32], gateway.kind, gateway.name
    if kind == AcmeCertificate.KIND and get_order(before, name).is_leaked:
        draft.put(SPARES, Spare(*key, *pair, leaked_for=name))
    elif key not in draft.state[SPARES]:
        draft.put(SPARES, Spare(*key, *pair))


def set_spare_key(stamp: Stamp, row: Spare, private_key: str) -> Command:
    """Builds the command that stores a spare certificate's re-encrypted key, or deletes the spare for ""."""
    command = new_command(stamp)
    command.set_spare_key.CopyFrom(
        SetSpareKey(
            digest=row.digest, gateway_kind=row.gateway_kind, gateway=row.gateway, private_key=private_key
        )
    )
    return command


@handles("set_spare_key")
def _apply_set_spare_key(draft: Draft, command: SetSpareKey) -> str:
    key = command.digest, command.gateway_kind, command.gateway
    if not command.private_key:
        draft.delete_key(SPARES, *key)
    elif row := draft.state[SPARES].get(key):
        draft.put(SPARES, replace(row, private_key=command.private_key))
    return ""
