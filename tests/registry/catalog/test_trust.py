"""Credentials, leaves, revocations, roots: identity only with proof, and what its end brings."""

import pytest

from registry.catalog.cross_table.registrations import deregister_services
from registry.catalog.expiry import MORE, expire, is_expiry_due
from registry.catalog.health import read_service_nodes
from registry.catalog.limits import EXPIRED_PER_COMMAND_MAX, TOMBSTONE_TTL_MS
from registry.catalog.state import Cluster
from registry.catalog.tables.cluster import init_cluster
from registry.catalog.tables.credentials import (
    mint_credential,
    read_credential,
    record_leaf,
    revoke_credential,
    watch_credential,
)
from registry.catalog.tables.leaves import LEAVES_BY_EXPIRY, leaves_of
from registry.catalog.tables.revocations import WATCH_REVOCATIONS
from registry.catalog.tables.roots import read_roots
from registry.catalog.tables.services import read_node, watch_instance
from registry.errors import Conflict, CredentialRefused, InvalidCommand, NotFound
from tests.support.control_plane.catalog import (
    CLUSTER,
    MemoryCatalog,
    digest,
    read_revocations,
    root,
    service,
    set_roots,
    stamp,
)

KEY = "dc1/n1/web-1"
OLD, NEW = digest("old"), digest("new")


@pytest.fixture
def world() -> MemoryCatalog:
    world = MemoryCatalog.set_up()
    world.register(service("web-1", "web"))
    world.do(mint_credential(stamp(), KEY, OLD))
    return world


def _leaf(world: MemoryCatalog, serial: int, not_after_ms: int = 100_000, proof: bytes = OLD) -> None:
    world.do(record_leaf(stamp(), KEY, proof, serial, not_after_ms))


def _revoked(world: MemoryCatalog) -> list[tuple[str, int]]:
    return [(row.trust_domain, row.serial) for row in read_revocations(world.state).rows]


@pytest.mark.invariant("credentials")
def test_a_credential_is_bound_to_a_registered_instance(world: MemoryCatalog) -> None:
    with pytest.raises(NotFound):
        world.do(mint_credential(stamp(), "dc1/n1/other", NEW))
    with pytest.raises(NotFound):
        world.do(mint_credential(stamp(), "dc2/n1/web-1", NEW))
    with pytest.raises(InvalidCommand):
        world.do(mint_credential(stamp(), KEY, b"short"))
    assert repr(NEW) not in repr(read_credential(world.state, KEY).rows)


@pytest.mark.invariant("credentials")
def test_leaf_requires_current_credential(world: MemoryCatalog) -> None:
    with pytest.raises(CredentialRefused):
        _leaf(world, 7, proof=NEW)
    world.do(revoke_credential(stamp(), KEY))
    with pytest.raises(CredentialRefused):
        _leaf(world, 7)
    assert leaves_of(world.state, KEY) == ()


@pytest.mark.invariant("revocation")
def test_deregistration_revokes_credential_and_unexpired_leaves(world: MemoryCatalog) -> None:
    _leaf(world, 7, not_after_ms=2_000)
    _leaf(world, 2**159, not_after_ms=500_000)
    touched = world.do(deregister_services(stamp(time_ms=3_000), "n1", ["web-1"]))
    assert {watch_credential(KEY), WATCH_REVOCATIONS, watch_instance(KEY)} <= touched
    assert read_credential(world.state, KEY).rows is None
    assert _revoked(world) == [(CLUSTER.trust_domain, 2**159)]  # 7 had expired: nobody would take it


@pytest.mark.invariant("revocation")
def test_a_withdrawn_credential_revokes_its_leaves_at_once(world: MemoryCatalog) -> None:
    _leaf(world, 7)
    assert WATCH_REVOCATIONS in world.do(revoke_credential(stamp(), KEY))
    assert _revoked(world) == [(CLUSTER.trust_domain, 7)]
    with pytest.raises(NotFound):
        world.do(revoke_credential(stamp(), KEY))


def test_new_credential_revokes_old_credential_and_its_leaves(world: MemoryCatalog) -> None:
    _leaf(world, 7)
    assert watch_credential(KEY) in world.do(mint_credential(stamp(), KEY, NEW))
    assert _revoked(world) == [(CLUSTER.trust_domain, 7)]
    _leaf(world, 8, proof=NEW)
    assert [leaf.serial for leaf in leaves_of(world.state, KEY)] == [8]


def test_changing_service_name_of_instance_deletes_its_credential(world: MemoryCatalog) -> None:
    world.register(service("web-1", "admin"))
    assert read_credential(world.state, KEY).rows is None


def test_a_re_registration_keeps_the_credential(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web", tags=("new",)))
    assert read_credential(world.state, KEY).rows is not None


def test_a_leaf_that_has_expired_is_not_recorded(world: MemoryCatalog) -> None:
    with pytest.raises(InvalidCommand, match="not_after"):
        _leaf(world, 7, not_after_ms=1_000)


@pytest.mark.invariant("rotation")
def test_root_and_leaf_writes_with_wrong_roots_epoch_are_rejected(world: MemoryCatalog) -> None:
    world.do(set_roots(stamp(), [root("r1")], 0))
    assert world.state.roots_epoch == 1
    with pytest.raises(Conflict):
        world.do(set_roots(stamp(), [root("r2")], 0))
    with pytest.raises(Conflict):
        world.do(record_leaf(stamp(), KEY, OLD, 7, 100_000, roots_epoch=2))
    world.do(record_leaf(stamp(), KEY, OLD, 7, 100_000, roots_epoch=1))


def test_exactly_one_root_is_active(world: MemoryCatalog) -> None:
    for rows in ([], [root("a"), root("b")], [root("a", active=False)], [root("a"), root("a", active=False)]):
        with pytest.raises(InvalidCommand):
            world.do(set_roots(stamp(), rows, 0))
    world.do(set_roots(stamp(), [root("b"), root("a", active=False)], 0))
    assert [(row.id, row.active) for row in read_roots(world.state).rows] == [("a", False), ("b", True)]


def test_cluster_cannot_be_reinitialized_with_other_identity(world: MemoryCatalog) -> None:
    world.do(init_cluster(stamp(), CLUSTER))
    with pytest.raises(Conflict):
        world.do(init_cluster(stamp(), Cluster(CLUSTER.id, "dc2", CLUSTER.trust_domain)))


@pytest.mark.invariant("clocks")
def test_expiry_is_driven_by_command_timestamp(world: MemoryCatalog) -> None:
    _leaf(world, 7, not_after_ms=5_000)
    world.do(revoke_credential(stamp(), KEY))
    assert not is_expiry_due(world.state, 4_999)
    assert is_expiry_due(world.state, 5_000)
    assert world.do(expire(stamp(time_ms=4_999))) == frozenset()
    assert world.do(expire(stamp(time_ms=5_000))) == {WATCH_REVOCATIONS}
    assert _revoked(world) == []
    assert not is_expiry_due(world.state, 5_000)


@pytest.mark.invariant("clocks")
def test_older_command_timestamp_does_not_rewind_state_time(world: MemoryCatalog) -> None:
    world.do(expire(stamp(time_ms=9_000)))
    world.do(expire(stamp(time_ms=2_000)))
    assert world.state.time_ms == 9_000


def test_expire_command_deletes_limited_number_of_rows(world: MemoryCatalog) -> None:
    for number in range(EXPIRED_PER_COMMAND_MAX + 1):
        _leaf(world, number + 1, not_after_ms=2_000)
    assert world.attempt(expire(stamp(time_ms=3_000))).answer.value == MORE
    assert world.attempt(expire(stamp(time_ms=3_000))).answer.value == ""
    assert leaves_of(world.state, KEY) == ()
    assert len(world.state[LEAVES_BY_EXPIRY]) == 0


def test_tombstone_expiry_never_lowers_index(world: MemoryCatalog) -> None:
    world.do(deregister_services(stamp(), "n1", ["web-1"]))
    before = read_service_nodes(world.state, "web").index
    entries = len(world.state.moved)
    world.do(expire(stamp(time_ms=1_000 + TOMBSTONE_TTL_MS)))
    assert len(world.state.moved) < entries
    assert len(world.state.tombstones) == 0
    assert read_service_nodes(world.state, "web").index >= before
    assert read_node(world.state, "n1").index == before  # what exists keeps its own index
