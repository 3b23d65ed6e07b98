"""Revokes local secrets, which the services on a machine's allowlist use in place of an ACL token.

A row has the generation of a secret that has been revoked. Any other secret is of generation 0.

Only the secret of the present generation works, so a service that returns to a list has a new one. A row
outlives the list and the membership, because the machine may join again with the same key.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from ..columns import Layout
from ..draft import Draft
from ..state import State
from ..table import Table


@dataclass(frozen=True, slots=True)
class SecretGeneration:
    """`number` is the time of the last revocation. Unlike a count, it does not repeat after a restore."""

    node: str
    entry: str
    number: int


SECRET_GENERATIONS = Table(Layout("secret_generation", SecretGeneration), place=124, key=("node", "entry"))


def generation_of(state: State, node: str, entry: str) -> int:
    row = state[SECRET_GENERATIONS].get((node, entry))
    return row.number if row else 0


def revoke_local_secrets(draft: Draft, node: str, entries: Iterable[str]) -> None:
    for entry in sorted(entries):
        number = max(draft.now_ms, generation_of(draft.state, node, entry) + 1)
        draft.put(SECRET_GENERATIONS, SecretGeneration(node, entry, number))
