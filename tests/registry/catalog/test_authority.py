"""The CA in the replicated state: every step a compare-and-set, and none out of turn."""

from dataclasses import replace

import pytest

from ca.rotation import SKEW_MS, Phase
from ca.sealing import SealedKey
from registry.catalog import snapshot
from registry.catalog.cross_table.registrations import deregister_services
from registry.catalog.tables.authority import (
    AUTHORITY,
    WATCH_AUTHORITY,
    Authority,
    CaSettings,
    activate_root,
    configure_ca,
    read_authority,
    reseal_key,
    retire_roots,
)
from registry.catalog.tables.leaves import leaves_of, record_service_leaf, service_leaf_key
from registry.catalog.tables.revocations import WATCH_REVOCATIONS
from registry.catalog.tables.roots import WATCH_ROOTS, read_roots
from registry.errors import Conflict, InvalidCommand
from tests.support.control_plane.catalog import (
    CLUSTER,
    MemoryCatalog,
    read_revocations,
    root,
    service,
    set_roots,
    stamp,
)

HOUR_MS = 3_600_000
SETTINGS = CaSettings(leaf_ttl_ms=HOUR_MS, root_ttl_ms=100 * HOUR_MS)


def sealed(key_id: str = "aa") -> SealedKey:
    return SealedKey(key_id, "op", b"n" * 12, b"secret")


@pytest.fixture
def world() -> MemoryCatalog:
    """With a root that signs."""
    world = MemoryCatalog.set_up()
    world.do(configure_ca(stamp(), SETTINGS))
    activate(world, "r1", "aa")
    return world


def authority(world: MemoryCatalog) -> Authority:
    return read_authority(world.state).rows


def index(world: MemoryCatalog) -> int:
    return authority(world).indexes.modify


def activate(world: MemoryCatalog, name: str, key_id: str, time_ms: int = 1_000) -> None:
    row = root(name, signing_key_id=key_id, intermediates_der=(b"cross",) if name != "r1" else ())
    world.do(activate_root(stamp(time_ms), row, sealed(key_id), index(world)))


def ask(world: MemoryCatalog) -> None:
    world.do(configure_ca(stamp(), authority(world).settings, rotate=True))


def active(world: MemoryCatalog) -> dict[str, bool]:
    return {row.id: row.active for row in read_roots(world.state).rows}


def test_the_first_root_is_installed_once(world: MemoryCatalog) -> None:
    assert (active(world), authority(world).phase) == ({"r1": True}, Phase.STEADY)
    with pytest.raises(Conflict, match="not the next step"):
        activate(world, "r2", "bb")


@pytest.mark.invariant("rotation")
def test_rotation_keeps_old_root_until_its_last_leaf_expires(world: MemoryCatalog) -> None:
    epoch = world.state.roots_epoch
    ask(world)
    assert world.state.roots_epoch == epoch
    activate(world, "r2", "bb", time_ms=5_000)
    assert active(world) == {"r1": False, "r2": True}
    assert world.state.roots_epoch == epoch + 1
    at = authority(world).retire_at_ms
    assert at == 5_000 + HOUR_MS + SKEW_MS
    with pytest.raises(Conflict, match="may be in use until"):
        world.do(retire_roots(stamp(at - 1), index(world)))
    touched = world.do(retire_roots(stamp(at), index(world)))
    assert {WATCH_ROOTS, WATCH_AUTHORITY} <= touched
    assert (active(world), authority(world).phase) == ({"r2": True}, Phase.STEADY)
    assert read_roots(world.state).rows[0].intermediates_der == ()


@pytest.mark.invariant("rotation")
def test_old_root_retires_after_longest_lived_leaf(world: MemoryCatalog) -> None:
    world.do(record_service_leaf(stamp(), "web", 7, 50 * HOUR_MS, world.state.roots_epoch))
    ask(world)
    activate(world, "r2", "bb")
    assert authority(world).retire_at_ms == 50 * HOUR_MS + SKEW_MS


@pytest.mark.invariant("rotation")
def test_ca_step_with_stale_index_is_rejected(world: MemoryCatalog) -> None:
    old = index(world)
    ask(world)
    with pytest.raises(Conflict, match="read it again"):
        world.do(activate_root(stamp(), root("r2", signing_key_id="bb"), sealed("bb"), old))
    with pytest.raises(Conflict, match="read it again"):
        world.do(configure_ca(stamp(), SETTINGS, expected_index=old))
    with pytest.raises(Conflict, match="read it again"):
        world.do(reseal_key(stamp(), sealed(), old))


def test_rotation_request_is_idempotent_and_rejected_during_rotation(world: MemoryCatalog) -> None:
    ask(world)
    moved = index(world)
    ask(world)
    assert index(world) == moved
    activate(world, "r2", "bb")
    with pytest.raises(Conflict, match=r"a rotation is under way: the old root goes at 1970-01-01T01:01:01Z"):
        ask(world)


def test_rotation_is_rejected_before_first_root_exists() -> None:
    world = MemoryCatalog.set_up()
    with pytest.raises(Conflict, match="no root yet"):
        ask(world)


def test_mismatched_key_or_trust_domain_is_rejected(world: MemoryCatalog) -> None:
    ask(world)
    with pytest.raises(InvalidCommand, match="not the key of the root"):
        world.do(activate_root(stamp(), root("r2", signing_key_id="bb"), sealed("aa"), index(world)))
    with pytest.raises(Conflict, match="not the current operator key"):
        world.do(reseal_key(stamp(), sealed("bb"), index(world)))
    with pytest.raises(InvalidCommand, match="not this cluster's"):
        other = root("r2", signing_key_id="bb", trust_domain="elsewhere.weft")
        world.do(activate_root(stamp(), other, sealed("bb"), index(world)))


def test_resealing_key_keeps_roots_epoch(world: MemoryCatalog) -> None:
    epoch = world.state.roots_epoch
    anew = replace(sealed(), sealed_by="op2", ciphertext=b"anew")
    world.do(reseal_key(stamp(), anew, index(world)))
    assert authority(world).key == anew
    assert world.state.roots_epoch == epoch


def test_legacy_set_roots_is_rejected_once_ca_key_is_replicated(world: MemoryCatalog) -> None:
    with pytest.raises(Conflict, match="belong to the CA's rotation"):
        world.do(set_roots(stamp(), [root("r9")], world.state.roots_epoch))


def test_existing_root_can_be_activated_with_its_key() -> None:
    world = MemoryCatalog.set_up()
    world.do(set_roots(stamp(), [root("r1", signing_key_id="aa")], 0))
    with pytest.raises(Conflict, match="another root already"):
        world.do(activate_root(stamp(), root("r2", signing_key_id="bb"), sealed("bb"), 0))
    activate(world, "r1", "aa")
    assert (active(world), world.state.roots_epoch) == ({"r1": True}, 1)


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"leaf_ttl_ms": 9_000}, "LeafCertTTL 9s: use 10s to"),
        ({"leaf_ttl_ms": 400 * 24 * HOUR_MS, "root_ttl_ms": 10**12}, "LeafCertTTL"),
        ({"root_ttl_ms": 4 * HOUR_MS - 1}, "RootCertTTL .* 4 times LeafCertTTL"),
        ({"root_ttl_ms": 10**12}, "RootCertTTL"),
        ({"csr_per_s_max": 10_001}, "CSRMaxPerSecond"),
    ],
)
def test_settings_out_of_bounds_are_refused(world: MemoryCatalog, changes: dict[str, int], said: str) -> None:
    with pytest.raises(InvalidCommand, match=said):
        world.do(configure_ca(stamp(), replace(SETTINGS, **changes)))


def test_ca_state_survives_snapshot(world: MemoryCatalog) -> None:
    ask(world)
    activate(world, "r2", "bb")
    records = list(snapshot.encode(world.state))
    again = snapshot.decode(records)
    assert again[AUTHORITY] == world.state[AUTHORITY]
    assert list(snapshot.encode(again)) == records


@pytest.mark.invariant("revocation")
def test_service_leaf_is_revoked_with_last_instance(world: MemoryCatalog) -> None:
    world.register(service("web-1", "web"), service("web-2", "web"))
    world.do(record_service_leaf(stamp(), "web", 7, 100_000, world.state.roots_epoch))
    world.do(deregister_services(stamp(), "n1", ["web-1"]))
    assert read_revocations(world.state).rows == ()
    touched = world.do(deregister_services(stamp(), "n1", ["web-2"]))
    assert WATCH_REVOCATIONS in touched
    assert [(row.trust_domain, row.serial) for row in read_revocations(world.state).rows] == [
        (CLUSTER.trust_domain, 7)
    ]
    assert leaves_of(world.state, service_leaf_key("web")) == ()


@pytest.mark.invariant("rotation")
def test_service_leaf_with_wrong_roots_epoch_is_rejected(world: MemoryCatalog) -> None:
    with pytest.raises(Conflict, match="sign again"):
        world.do(record_service_leaf(stamp(), "web", 7, 100_000, world.state.roots_epoch + 1))
