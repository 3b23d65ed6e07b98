"""Verifies a backup: loads the whole state and decrypts its secrets, as a restored cluster would.

If a newer Weft wrote the backup, the parts that this version cannot decode are listed as unverified.
"""

import os
from dataclasses import dataclass, replace
from typing import IO, NamedTuple

import msgspec

from ca.errors import KeyUnusable
from ca.sealing import Keyring

from ..acl.secrets import HIDDEN, SecretBox
from ..catalog import snapshot
from ..catalog.columns import Interner, Run, decode_batch
from ..catalog.loaders import RETIRED_TABLES
from ..catalog.snapshot import COLUMNS
from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import AUTH_METHODS, OIDC
from ..catalog.tables.acl_tokens import TOKENS
from ..catalog.tables.acme_orders import ACME_ORDERS
from ..catalog.tables.authority import read_authority
from ..catalog.tables.cluster_version import COMMAND_VERSION
from ..catalog.tables.config_entries import CONFIG_ENTRIES, ConfigEntry, read_config_entries
from ..catalog.tables.peer_links import PEER_LINKS
from ..catalog.tables.spare_certificates import SPARES
from ..cluster.errors import ArchiveInvalid
from ..config_entries.errors import InvalidEntry
from ..config_entries.ingress_gateways import InlineCertificate
from ..config_entries.ingress_parts import acme_label
from ..errors import LogCorrupt
from ..identity.certificate_keys import CertificateKeys
from ..identity.client_secrets import open_client_secret
from ..identity.errors import KeyMismatch
from ..identity.signing_key import SigningKey
from .archive import META_VERSION, Meta, read_archive

WHOLE_STATE = "the state and its secrets"


@dataclass(frozen=True, slots=True)
class LoadedSnapshot:
    """A snapshot archive, decoded into memory.

    `state` lacks the parts in `unverified`, which only a newer Weft can read.
    """

    meta: Meta
    state: State
    unverified: tuple[str, ...] = ()


def load(file: IO[bytes]) -> LoadedSnapshot:
    """Verifies the checksums, and loads each row that this Weft can decode. Raises ArchiveInvalid."""
    with read_archive(file) as archive:
        meta = archive.meta
        records = list(archive.records())
    try:
        subsets = [subset_of(record) for record in records[1:]]
        known = (record for subset in subsets for record in subset.records)
        state = snapshot.decode([*records[:1], *known], max(meta.level, COMMAND_VERSION))
    except LogCorrupt as error:
        # The sums match, so these are the bytes that the server wrote.
        if meta.level > COMMAND_VERSION or meta.version > META_VERSION or snapshot.has_newer_head(records):
            return LoadedSnapshot(meta, State(), (WHOLE_STATE,))
        raise ArchiveInvalid(str(error)) from None
    if state.cluster is None or (state.cluster.id, state.index) != (meta.cluster_id, meta.index):
        raise ArchiveInvalid("the snapshot's state does not match its meta.json")
    return LoadedSnapshot(meta, state, tuple(sorted({name for subset in subsets for name in subset.omitted})))


def verify_ca_key(saved: LoadedSnapshot, keyring: Keyring) -> None:
    """Raises KeyUnusable unless the keys open the CA's key, and that key belongs to the active root."""
    available = [key.fingerprint for key in keyring.keys]
    for sealed in read_authority(saved.state).rows.sealed_keys:
        if sealed.sealed_by not in available:
            raise KeyUnusable(
                f"the snapshot needs operator key {sealed.sealed_by}, but found only {', '.join(available)}"
            )
    if any(name.partition(".")[0] in (WHOLE_STATE, "authority") for name in saved.unverified):
        return  # a newer Weft may seal the key in another way
    try:
        SigningKey(keyring).decrypt(saved.state)
    except KeyMismatch as error:
        raise KeyUnusable(str(error)) from None


def undecryptable_secrets(saved: LoadedSnapshot, keyring: Keyring) -> list[str]:
    """Lists the tokens, peerings, auth methods and certificates whose secrets `keyring` cannot decrypt."""
    state = saved.state
    box = SecretBox(keyring.keys, saved.meta.cluster_id)
    sealed = [(f"token {row.accessor_id}", row.secret, row.accessor_id) for row in state[TOKENS].values()]
    sealed += [
        (f"peering {link.name}", link.secret, f"peering/{link.peer_id}")
        for link in state[PEER_LINKS].values()
    ]
    closed = []
    for name, secret, binding in sealed:
        try:
            if secret.sealed_by:
                box.open(secret, binding)
        except KeyUnusable:
            closed.append(name)
    for method in (row for row in state[AUTH_METHODS].values() if row.type == OIDC):
        try:
            open_client_secret(method, box)
        except KeyUnusable:
            closed.append(f"auth method {method.name}")
    certificates = CertificateKeys(keyring, os.urandom)
    for row in read_config_entries(state, InlineCertificate.KIND).rows:
        try:
            if isinstance(row.entry, InlineCertificate):
                certificates.seal_entry(state, replace(row.entry, private_key=HIDDEN))  # opens the stored key
        except InvalidEntry:
            closed.append(f"inline-certificate {row.name}")
    for order in (row for row in state[ACME_ORDERS].values() if row.private_key):
        try:
            certificates.open(state, acme_label(order.name), order.private_key)
        except KeyUnusable:
            closed.append(f"acme-certificate {order.name}")
    for spare in state[SPARES].values():
        try:
            certificates.open(state, spare.origin, spare.private_key)
        except KeyUnusable:
            closed.append(f"a spare certificate of {spare.gateway}")
    return closed


class Subset(NamedTuple):
    """What this Weft can decode of one record of a newer snapshot, and what it omits.

    `records` is empty if nothing is left. `omitted` names tables, as in `intention`, columns, as in
    `intention.position`, and config entries, as in `config_entry mesh/mesh`.
    """

    records: list[bytes]
    omitted: list[str]


def subset_of(record: bytes) -> Subset:
    """Reduces a record to the tables, columns and config entries that this Weft knows. Raises LogCorrupt."""
    run = decode_batch(record)
    if run.table not in COLUMNS:
        return Subset([], [] if run.table in RETIRED_TABLES else [run.table])
    try:
        stored = msgspec.msgpack.decode(run.columns, type=dict[str, msgspec.Raw])
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise LogCorrupt(f"the columns of the snapshot's table {run.table} do not decode ({error})") from None
    known = {name: column for name, column in stored.items() if name in COLUMNS[run.table]}
    omitted = [f"{run.table}.{name}" for name in stored if name not in known]
    if omitted:
        run = Run(run.table, run.rows, msgspec.Raw(msgspec.msgpack.encode(known)))
        record = msgspec.msgpack.encode(run)
    if run.table != CONFIG_ENTRIES.layout.table:
        return Subset([record], omitted)
    rows, refused = _filter_entries(run)
    return Subset(list(CONFIG_ENTRIES.layout.encode_rows(rows)) if refused else [record], omitted + refused)


def _filter_entries(run: Run) -> tuple[list[ConfigEntry], list[str]]:
    layout = CONFIG_ENTRIES.layout
    rows = []
    refused = []
    for kind, name, *rest in zip(*layout.decode_columns(run, Interner()), strict=True):
        try:
            rows.append(layout.make(kind, name, *rest))
        except LogCorrupt:
            refused.append(f"{run.table} {kind}/{name}")
    return rows, refused
