"""Virtual addresses: who has one, and that nobody else has the same."""

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.catalog import snapshot
from registry.catalog.columns import decode_batch
from registry.catalog.cross_table.entries import delete_config_entry, set_config_entry
from registry.catalog.cross_table.registrations import deregister_node, deregister_services, register
from registry.catalog.state import State
from registry.catalog.tables.services import watch_connect
from registry.catalog.tables.virtual_addresses import (
    ADDRESSES,
    FREED_ADDRESSES,
    REUSE_DELAY_MS,
    enable_addresses,
    enable_reuse_delay,
    virtual_address,
)
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.errors import LogCorrupt
from tests.support.control_plane.catalog import MemoryCatalog, node, proxy, service, stamp

RESOLVER = {"Kind": "service-resolver", "Name": "old"}


@pytest.fixture
def world() -> MemoryCatalog:
    """Services of the mesh have addresses, and there is none yet."""
    found = MemoryCatalog.set_up()
    found.do(enable_addresses(stamp()))
    return found


@pytest.fixture
def resting(world: MemoryCatalog) -> MemoryCatalog:
    """Freed addresses are kept aside."""
    world.do(enable_reuse_delay(stamp()))
    return world


def come(world: MemoryCatalog, name: str, at_ms: int) -> str:
    """The address of a service that enters the mesh."""
    row = proxy(name, name)
    world.do(register(stamp(at_ms), node(), [row]))
    return virtual_address(world.state, name)


def go(world: MemoryCatalog, name: str, at_ms: int) -> None:
    world.do(deregister_services(stamp(at_ms), "n1", [f"{name}-sidecar-proxy"]))


def told(state: State) -> dict[str, str]:
    return {row.service: row.address for row in state[ADDRESSES].values()}


def test_no_address_is_assigned_before_feature_is_enabled() -> None:
    world = MemoryCatalog.set_up()
    world.register(service("web-1", "web"), proxy("web-1", "web"))
    assert (told(world.state), virtual_address(world.state, "web")) == ({}, "")


def test_enabling_virtual_ips_assigns_them_to_existing_services_and_wakes_watches() -> None:
    world = MemoryCatalog.set_up()
    world.register(proxy("web-1", "web"), proxy("web-2", "web"), proxy("api-1", "api"), service("db"))
    world.do(set_config_entry(stamp(), encode_entry(entry_from_json(RESOLVER))))
    touched = world.do(enable_addresses(stamp()))
    assert told(world.state) == {"api": "240.0.0.1", "web": "240.0.0.2", "old": "240.0.0.3"}
    assert {watch_connect("web"), watch_connect("api")} <= touched
    assert world.do(enable_addresses(stamp())) == frozenset()


def test_address_is_reused_only_after_last_endpoint_is_gone(world: MemoryCatalog) -> None:
    world.register(proxy("web-1", "web"), proxy("web-2", "web"))
    world.register(proxy("api-1", "api"))
    assert told(world.state) == {"web": "240.0.0.1", "api": "240.0.0.2"}
    world.do(deregister_services(stamp(), "n1", ["web-1-sidecar-proxy"]))
    assert virtual_address(world.state, "web") == "240.0.0.1"
    world.do(deregister_services(stamp(), "n1", ["web-2-sidecar-proxy"]))
    assert told(world.state) == {"api": "240.0.0.2"}
    world.register(proxy("db-1", "db"))
    assert virtual_address(world.state, "db") == "240.0.0.1"
    world.do(deregister_node(stamp(), "n1"))
    assert told(world.state) == {}


def test_native_and_config_only_services_get_addresses(world: MemoryCatalog) -> None:
    world.register(service("native", connect_native=True))
    world.do(set_config_entry(stamp(), encode_entry(entry_from_json(RESOLVER))))
    assert set(told(world.state)) == {"native", "old"}
    world.register(proxy("old-1", "old"))
    world.do(delete_config_entry(stamp(), "service-resolver", "old"))
    assert set(told(world.state)) == {"native", "old"}, "it has an endpoint still"


def test_changing_proxy_destination_frees_old_address(world: MemoryCatalog) -> None:
    world.register(proxy("it", "web"))
    world.register(proxy("it", "api"))
    assert told(world.state) == {"api": "240.0.0.1"}


def test_snapshot_with_duplicate_virtual_address_is_rejected(world: MemoryCatalog) -> None:
    world.register(proxy("web-1", "web"), proxy("api-1", "api"))
    rows = world.state[ADDRESSES]
    for key, row in rows.items():
        rows = rows.put(key, type(row)(row.service, 1))
    world.state.slots[ADDRESSES] = rows
    with pytest.raises(LogCorrupt, match="virtual addresses"):
        snapshot.decode(snapshot.encode(world.state))


def test_freed_address_is_quarantined_for_a_day(resting: MemoryCatalog) -> None:
    assert (come(resting, "web", 1000), come(resting, "api", 1000)) == ("240.0.0.1", "240.0.0.2")
    go(resting, "api", 2000)
    go(resting, "web", 3000)
    assert come(resting, "db", 1999 + REUSE_DELAY_MS) == "240.0.0.3"
    assert come(resting, "one", 3000 + REUSE_DELAY_MS) == "240.0.0.2", "the one that was freed first"
    assert come(resting, "two", 3000 + REUSE_DELAY_MS) == "240.0.0.1"
    assert come(resting, "three", 3000 + REUSE_DELAY_MS) == "240.0.0.4"


@pytest.mark.parametrize("away_ms", [1, REUSE_DELAY_MS, 3 * REUSE_DELAY_MS])
def test_returning_service_gets_its_old_address(resting: MemoryCatalog, away_ms: int) -> None:
    come(resting, "api", 1000)
    assert come(resting, "web", 1000) == "240.0.0.2"
    go(resting, "api", 2000)
    go(resting, "web", 2000)
    assert come(resting, "web", 2000 + away_ms) == "240.0.0.2"
    assert come(resting, "db", 2000 + REUSE_DELAY_MS) == "240.0.0.1"


def test_addresses_freed_before_upgrade_are_not_quarantined(world: MemoryCatalog) -> None:
    """Servers of older versions wrote down no time; so a snapshot of theirs has none."""
    for name in "abc":
        come(world, name, 1000)
    go(world, "a", 2000)
    go(world, "b", 2000)
    before = list(snapshot.encode(world.state))
    assert b"freed" not in b"".join(before)
    assert come(world, "d", 2000) == "240.0.0.1", "as it was, until all servers know better"
    world.state = snapshot.decode(before)
    world.do(enable_reuse_delay(stamp()))
    go(world, "c", 3000)
    given = [come(world, name, 3000) for name in "defc"]
    assert given == ["240.0.0.1", "240.0.0.2", "240.0.0.4", "240.0.0.3"]


def test_exhausted_pool_does_not_reuse_quarantined_address(
    resting: MemoryCatalog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.catalog.tables.virtual_addresses.NUMBER_MAX", 1)
    come(resting, "web", 1000)
    go(resting, "web", 2000)
    assert come(resting, "api", 3000) == ""
    assert come(resting, "web", 4000) == "240.0.0.1"
    go(resting, "web", 5000)
    assert come(resting, "db", 5000 + REUSE_DELAY_MS) == "240.0.0.1"


def test_enabling_the_quarantine_again_changes_nothing(resting: MemoryCatalog) -> None:
    assert resting.do(enable_reuse_delay(stamp())) == frozenset()


@pytest.mark.invariant("versions")
def test_address_quarantine_adds_snapshot_table_that_old_versions_reject(resting: MemoryCatalog) -> None:
    """It would give them to others at once. It refuses tables that it does not know."""
    tables = {decode_batch(record).table for record in list(snapshot.encode(resting.state))[1:]}
    assert "address_head" in tables


def test_address_quarantine_survives_snapshot(resting: MemoryCatalog) -> None:
    for name in "abc":
        come(resting, name, 1000)
    go(resting, "c", 2000)
    go(resting, "a", 3000)
    records = list(snapshot.encode(resting.state))
    resting.state = snapshot.decode(records)
    assert list(snapshot.encode(resting.state)) == records
    assert [come(resting, name, 4000) for name in "dac"] == ["240.0.0.4", "240.0.0.1", "240.0.0.3"]


_steps = st.lists(st.tuples(st.booleans(), st.integers(0, 3), st.sampled_from("abcdef")), max_size=60)


@settings(max_examples=200)
@given(_steps, st.integers(0, 20), st.integers(0, 30))
@pytest.mark.system
def test_every_mesh_service_has_stable_unique_address(
    steps: list[tuple[bool, int, str]], began: int, rests: int
) -> None:
    """Against sets: whatever comes and goes, and whenever it began."""
    world, meshed, held = MemoryCatalog.set_up(), set[tuple[int, str]](), dict[str, str]()
    for count, (comes, number, name) in enumerate(itertools.chain(steps, [(True, 0, "a")] * (began + 1))):
        if count == began:
            world.do(enable_addresses(stamp()))
        if count == began + rests:
            world.do(enable_reuse_delay(stamp()))
        key = f"{name}{number}"
        if comes:
            world.register(proxy(key, name))
            meshed.add((number, name))
        elif (number, name) in meshed:
            world.do(deregister_services(stamp(), "n1", [f"{key}-sidecar-proxy"]))
            meshed.discard((number, name))
        now = told(world.state)
        if count >= began:
            assert set(now) == {name for _, name in meshed}
            assert len(set(now.values())) == len(now)
            assert all(now[it] == held[it] for it in now.keys() & held.keys())
            held = now
    assert len(world.state[ADDRESSES]) + len(world.state[FREED_ADDRESSES]) <= 6
