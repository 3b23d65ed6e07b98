"""When a cluster restores its own snapshot, revoked leaves and local secrets stay revoked.

The other leaves stay revocable.
"""

from collections.abc import Iterator

from ..draft import Draft
from ..state import State
from ..tables.holders import LEAF_HOLDERS
from ..tables.leaves import LEAVES
from ..tables.members import agent_leaf_key
from ..tables.revocations import REVOCATIONS
from ..tables.secret_generations import SECRET_GENERATIONS, generation_of


def keep_revocations(draft: Draft, before: State) -> Iterator[None]:
    """Copies the revocations and the records of leaves from `before`, the state before a restore."""
    if before.cluster != draft.state.cluster:
        return
    for revocation in before[REVOCATIONS].values():
        draft.put(REVOCATIONS, revocation)
        yield
    for row in before[SECRET_GENERATIONS].values():
        if row.number > generation_of(draft.state, row.node, row.entry):
            draft.put(SECRET_GENERATIONS, row)
        yield
    for leaf in before[LEAVES].values():
        if not leaf.instance_key.startswith(agent_leaf_key("")):  # an agent's record admits the agent
            draft.put(LEAVES, leaf)
        yield
    for holder in before[LEAF_HOLDERS].values():
        draft.put(LEAF_HOLDERS, holder)
        yield
    trust_domain = before.cluster.trust_domain if before.cluster else ""
    for leaf in draft.state[LEAVES].values():
        # A server hands out a service's cached leaf for as long as it has a record.
        if (leaf.not_after_ms, trust_domain, leaf.serial) in draft.state[REVOCATIONS]:
            draft.delete(LEAVES, leaf)
        yield
