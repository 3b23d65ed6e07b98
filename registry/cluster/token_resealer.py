"""Re-encrypts ACL tokens and client secrets with the new operator key, so that the old key can be retired."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice

import structlog

from ca.errors import KeyUnusable
from ca.sealing import NONCE_BYTES

from ..acl.secrets import SecretBox
from ..catalog.acl_rules import Mode
from ..catalog.cross_table.acl import set_acl
from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import AUTH_METHODS
from ..catalog.tables.acl_tokens import TOKENS, TOKENS_BY_CODE, Token, reseal_tokens
from ..errors import CommandRefused
from ..identity.authenticator import Authenticator
from ..replica.port import Log
from ..replica.writer import Entropy, Writer

log = structlog.get_logger(__name__)

BATCH_TOKENS_MAX = 100  # tokens per log command; such a command applies in a few milliseconds
BATCHES_MAX = 10  # commands per call of `reseal_pending`; the leader's other duties wait during the call


class TokenResealer:
    """On the leader, re-encrypts ACL tokens with the newest operator key. Idle if there is only one key."""

    def __init__(self, replica: Log, writer: Writer, authenticator: Authenticator, entropy: Entropy) -> None:
        self._log = replica
        self._writer = writer
        self._authenticator = authenticator
        self._entropy = entropy
        self._done: object = None  # the last token table that needed no resealing
        self._first = ""  # the fingerprint of the sealing key at the last check

    async def reseal_pending(self) -> None:
        """Reseals up to BATCHES_MAX batches of tokens. Raises the errors of `Log.propose`."""
        state = self._log.view()
        if state.cluster is None:
            return
        first, *older = self._authenticator.secret_box(state).fingerprints
        if first != self._first:
            self._first = first
            self._done = None
        if older:
            await self._reseal_methods(state, older)
        if not older or state[TOKENS] is self._done:
            return
        await self._log.read_index()
        state = self._log.view()
        box = self._authenticator.secret_box(state)
        rows = self._reseal_rows(state, box)
        for number in range(BATCHES_MAX):
            if batch := list(islice(rows, BATCH_TOKENS_MAX)):
                self._done = None
                await self._writer.propose(partial(reseal_tokens, rows=batch))
            elif number == 0:
                if self._done is None:
                    log.info("ACL tokens need only the first operator key", fingerprint=box.fingerprints[0])
                self._done = state[TOKENS]

    async def _reseal_methods(self, state: State, older: list[str]) -> None:
        for row in (
            method for method in state[AUTH_METHODS].values() if method.client_secret.sealed_by in older
        ):
            with suppress(CommandRefused):  # another write came first, or a sign-in will report the damage
                rows = [self._authenticator.prepare_method(state, row, row)]
                await self._writer.propose(
                    partial(set_acl, rows=rows, mode=Mode.UPDATE, expected_index=row.indexes.modify)
                )
                log.info("client secret re-encrypted", auth_method=row.name)

    def _reseal_rows(self, state: State, box: SecretBox) -> Iterator[Token]:
        """Yields the resealed tokens. Skips unusable ones: damaged, or sharing a newer token's secret."""
        older = box.fingerprints[1:]
        for row in state[TOKENS].values():
            if row.secret.sealed_by not in older:
                continue
            try:
                secret = box.open(row.secret, row.accessor_id)
            except KeyUnusable as error:
                log.warning("failed to re-encrypt an ACL token", error=str(error))
                continue
            sealed = box.seal(secret, row.accessor_id, self._entropy(NONCE_BYTES))
            if (sealed.code,) not in state[TOKENS_BY_CODE]:
                yield replace(row, secret=sealed)
