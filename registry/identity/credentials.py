"""Mints, checks and revokes credentials: the secret with which one instance's sidecar calls the servers.

A credential is shown once, and checked at every call.
"""

import hmac
from collections.abc import Callable
from functools import partial

from weft.identity.credential import (
    ADDRESSES_MAX,
    SECRET_ENTROPY_BYTES,
    Credential,
    new_secret,
    parse_metadata,
    secret_digest,
)
from weft.kernel.errors import ConfigError
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.machines import SIDECAR_SUFFIX

from ..acl.caller import Caller
from ..acl.runs import Runs
from ..catalog.command import Stamp
from ..catalog.conditions import unchanged
from ..catalog.cross_table.registrations import further_ids
from ..catalog.state import State
from ..catalog.tables.acl_tokens import Login
from ..catalog.tables.credentials import (
    CREDENTIALS,
    CREDENTIALS_BY_DIGEST,
    CredentialRecord,
    hand_over_credential,
    mint_credential,
    read_credential,
    revoke_credential,
)
from ..catalog.tables.holders import login_of
from ..catalog.tables.registrants import REGISTRANTS, owns_access
from ..catalog.tables.services import SERVICES, get_instance, split_instance_key
from ..catalog.tables.suspended_credentials import get_suspended
from ..replica.attempts import rely_on, rely_on_rights, run_attempts
from ..replica.writer import Entropy, Writer
from .errors import TokenUnknown, Unauthenticated

REFUSED = "credential is not (or no longer) valid: register the service again"

_Build = Callable[[Stamp, str, bytes, str, Login | None], Command]


class Credentials:
    """Mints and revokes credentials. Each holds `registry_ca_pem` and `addresses`, so that its sidecar can
    reach the servers. `by_accessor` resolves the token with an accessor id, or returns None."""

    def __init__(
        self,
        writer: Writer,
        entropy: Entropy,
        registry_ca_pem: Callable[[], str],
        addresses: Callable[[State], tuple[str, ...]],
        by_accessor: Callable[[State, str], Caller | None],
    ) -> None:
        self._by_accessor = by_accessor
        self._writer = writer
        self._entropy = entropy
        self._registry_ca_pem = registry_ca_pem
        self._addresses = addresses

    async def mint(self, instance_key: str, accessor_id: str) -> Credential:
        """Replaces the instance's credential with a new one, tied to the ACL token `accessor_id`. Raises
        TokenUnknown, and the errors of Log.propose."""
        secret = new_secret(self._entropy(SECRET_ENTROPY_BYTES))
        store = partial(self._store, mint_credential, instance_key, secret_digest(secret), accessor_id)
        await run_attempts(self._writer.view, store)
        state = self._writer.view()
        addresses = self._addresses(state)[:ADDRESSES_MAX]
        trust_domain = state.cluster.trust_domain if state.cluster else ""
        return Credential(instance_key, secret, self._registry_ca_pem(), addresses, trust_domain)

    async def hand_over(self, instance_key: str, digest: bytes, accessor_id: str) -> None:
        """Ties the credential with this digest to the ACL token `accessor_id`. Raises NotFound if the
        instance has another one or none, TokenUnknown, and the errors of Log.propose."""
        row = _record_in_force(self._writer.view(), instance_key, digest)
        if row is None or row.accessor_id != accessor_id:
            store = partial(self._store, hand_over_credential, instance_key, digest, accessor_id)
            await run_attempts(self._writer.view, store)

    async def _store(self, build: _Build, instance_key: str, digest: bytes, accessor_id: str) -> None:
        state = self._writer.view()
        place = split_instance_key(instance_key)[1:]
        if get_instance(state, instance_key) is None:
            rely_on(SERVICES, *place)  # the log refuses it, and says that the instance has gone
        elif not owns_access(state, *place):
            holder = self._by_accessor(state, accessor_id)
            if holder is None:
                raise TokenUnknown("ACL not found")
            rely_on_rights(holder.conditions)
        login = login_of(state, accessor_id)
        await self._writer.propose(lambda stamp: build(stamp, instance_key, digest, accessor_id, login))

    async def revoke(self, instance_key: str) -> None:
        """Revokes the credential and its leaf certificates. Raises the errors of Log.propose."""
        await self._writer.propose(lambda stamp: revoke_credential(stamp, instance_key))


def authenticate(state: State, metadata: str | None) -> CredentialRecord:
    """Verifies the credential in a gRPC call's metadata, and returns its record. Raises Unauthenticated."""
    if metadata is None:
        raise Unauthenticated("no credential: the gRPC metadata weft-credential is required")
    try:
        key, secret = parse_metadata(metadata)
    except ConfigError as error:
        raise Unauthenticated(str(error)) from None
    record = _record_in_force(state, key, secret_digest(secret))
    if record is None:
        raise Unauthenticated(REFUSED)
    return record


def credential_caller(state: State, secret: str) -> Caller | None:
    """Returns the rights of a credential's secret in the HTTP API, or None if it is not in force.

    It may read the catalog if the token that registered its instance could.
    """
    record = next(iter(state[CREDENTIALS_BY_DIGEST].prefix((secret_digest(secret),))), None)
    own = get_instance(state, record.instance_key) if record else None
    if own is None:
        return None
    ids = (own.id, own.id + SIDECAR_SUFFIX, *further_ids(state, own))
    rows = (state[SERVICES].get((own.node, service_id)) for service_id in ids)
    instances = {row.id: row.entry for row in rows if row and row.entry == own.entry}
    registrant = state[REGISTRANTS].get((own.node, own.id))
    runs = Runs(own.node, instances=instances, reads_catalog=bool(registrant and registrant.reads_catalog))
    return Caller(
        runs.reads,
        f"instance:{own.instance_key}",
        holder=f"the credential of {own.instance_key}",
        runs=runs,
        conditions=(unchanged(state, CREDENTIALS, own.instance_key),),
    )


def is_still_valid(state: State, record: CredentialRecord) -> bool:
    """Whether this credential is still the current one of a registered instance.

    False also if it was suspended and resumed since, because that has revoked its leaves.
    """
    now = _record_in_force(state, record.instance_key, record.digest)
    return now is not None and now.minted_ms == record.minted_ms


def may_work_again(state: State, metadata: str | None) -> bool:
    """Whether a credential that was just refused is only suspended, or is resumed already."""
    try:
        key, secret = parse_metadata(metadata or "")
    except ConfigError:
        return False
    digest = secret_digest(secret)
    return bool(get_suspended(state, key, digest) or _record_in_force(state, key, digest))


def _record_in_force(state: State, key: str, digest: bytes) -> CredentialRecord | None:
    record = read_credential(state, key).rows
    is_registered = get_instance(state, key) is not None
    return record if is_registered and record and hmac.compare_digest(record.digest, digest) else None
