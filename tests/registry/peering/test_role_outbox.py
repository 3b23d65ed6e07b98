"""What a change of shared tokens costs."""

from dataclasses import replace

from registry.catalog.schema import new_draft
from registry.catalog.state import Cluster, State
from registry.catalog.tables.acl_roles import ROLES
from registry.catalog.tables.acl_tokens import TOKENS
from registry.catalog.tables.peerings import Peering
from registry.catalog.tables.shared_roles import ROLE_EXPORTS, RoleExport
from registry.peering import limits
from registry.peering.admission import digest
from registry.peering.role_outbox import RoleOutbox
from tests.support.control_plane.acl import acl_id, acl_rows
from weft.kernel.steps import run_steps

WEST = Peering("west", trust_domain="west.weft")


class Box:
    opened = 0

    def open(self, sealed, accessor):
        self.opened += 1
        return accessor


def sharing(count):
    _, role, *_, token = acl_rows(0)
    draft = new_draft(State(cluster=Cluster("id", "dc1", "east.weft")), 2, 0)
    draft.put(ROLES, role)
    draft.put(ROLE_EXPORTS, RoleExport("west", role.id))
    for it in range(count):
        draft.put(TOKENS, replace(token, accessor_id=acl_id(it)))
    return run_steps(draft.finish())


def changed(state, number, **fields):
    draft = new_draft(state, state.index + 1, 0)
    draft.put(TOKENS, replace(state[TOKENS].get((acl_id(number),)), **fields))
    return run_steps(draft.finish())


def drained(outbox, state):
    sent = outbox.next_batch(state, lambda: True)
    while outbox.has_work:
        sent |= outbox.next_batch(state, lambda: True)
    return sent


def test_changing_one_of_10000_shared_tokens_sends_only_that_token_to_peer():
    state, box = sharing(10_000), Box()
    outbox = RoleOutbox(WEST, {}, lambda: box)
    held = {key: digest(body) for key, body in drained(outbox, state).items()}
    assert (len(held), box.opened) == (10_001, 10_000)
    state = changed(state, 7, description="new")
    assert (list(drained(outbox, state)), box.opened) == ([f"token/{acl_id(7)}"], 10_001)
    assert list(drained(RoleOutbox(WEST, held, Box), state)) == [f"token/{acl_id(7)}"]


def test_token_revocation_is_sent_ahead_of_pending_initial_sync():
    state, outbox = sharing(1000), RoleOutbox(WEST, {}, Box)
    outbox.next_batch(state, lambda: True)
    outbox.acknowledge()
    assert outbox.next_batch(changed(state, 0, local=True), lambda: False) == {f"token/{acl_id(0)}": b""}
    assert not outbox.confirmed_index


def test_token_over_sharing_limit_is_sent_once_another_is_unshared(monkeypatch):
    monkeypatch.setattr(limits, "SHARED_TOKENS_MAX", 2)
    state, outbox = sharing(3), RoleOutbox(WEST, {}, Box)
    drained(outbox, state)
    (waiting,) = outbox.left_out
    assert drained(outbox, changed(state, 0, local=True))[waiting]
    assert not outbox.left_out
