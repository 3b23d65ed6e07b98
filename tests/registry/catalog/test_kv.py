"""Keys and values in the log, against a dictionary that knows what each verb means."""

from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.catalog import limits, snapshot
from registry.catalog.apply import apply_steps
from registry.catalog.expiry import expire
from registry.catalog.tables.kv import (
    KV,
    KV_VALUE_BYTES_MAX,
    KV_WATCHED_DEPTH_MAX,
    _directory_watch_keys,
    delete_kv,
    delete_kv_tree,
    lock_kv,
    read_keys_under,
    set_kv,
    watch_directory,
)
from registry.errors import InvalidCommand, InvalidSession
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from weft.pb.catalog.v1.command_pb2 import Command

KEYS = ("a", "a/", "a/b", "a/b/c", "a/bc", "b", "b/ç d", "%2F", "x.json")
PREFIXES = ("", "a", "a/", "a/b", "b/", "nothing")


@dataclass
class Oracle:
    """A dictionary: key -> value, flags, modify index."""

    rows: dict[str, tuple[bytes, int, int]] = field(default_factory=dict)
    changed: dict[str, int] = field(default_factory=dict)  # when each key last changed, deleted ones too

    def put(self, key: str, value: bytes, flags: int, cas: int | None, index: int) -> str:
        old = self.rows.get(key)
        if cas is not None and cas != (old[2] if old else 0):
            return "false"
        if not old or old[:2] != (value, flags):
            self.rows[key] = (value, flags, index)
            self.changed[key] = index
        return "true"

    def delete(self, key: str, cas: int | None, index: int) -> str:
        old = self.rows.get(key)
        if old and cas is not None and cas != old[2]:
            return "false"
        if self.rows.pop(key, None):
            self.changed[key] = index
        return "true"

    def delete_tree(self, prefix: str, index: int) -> str:
        for key in [key for key in self.rows if key.startswith(prefix)]:
            self.delete(key, None, index)
        return "true"


_cas = st.sampled_from([None, 0, 3, 4, 5])
_steps = st.lists(
    st.one_of(
        st.tuples(
            st.just("put"), st.sampled_from(KEYS), st.binary(max_size=3), st.sampled_from([0, 7]), _cas
        ),
        st.tuples(st.just("delete"), st.sampled_from(KEYS), _cas),
        st.tuples(st.just("delete_tree"), st.sampled_from(PREFIXES)),
    ),
    max_size=30,
)


@settings(max_examples=150, deadline=None)
@given(_steps)
def test_kv_table_matches_dict_model(steps: list[tuple[object, ...]]) -> None:
    world, oracle = MemoryCatalog.set_up(), Oracle()
    for verb, *arguments in steps:
        index = world.state.index + 1
        expected = getattr(oracle, str(verb))(*arguments, index)
        assert world.attempt(_command(str(verb), *arguments)).answer.value == expected
        found = {row.key: (row.value, row.flags, row.indexes.modify) for row in world.state[KV].values()}
        assert found == oracle.rows
        for prefix in PREFIXES:
            read = read_keys_under(world.state, prefix)
            assert [row.key for row in read.rows] == sorted(
                key for key in oracle.rows if key.startswith(prefix)
            )
            moved = [at for key, at in oracle.changed.items() if key.startswith(prefix)]
            assert read.index == max(moved or oracle.changed.values(), default=1)


def _command(verb: str, key: object, *rest: object) -> Command:
    match verb, rest:
        case "put", (bytes(value), int(flags), cas):
            return set_kv(stamp(), str(key), value, flags, expected_index=cas)  # type: ignore[arg-type]
        case "delete", (cas,):
            return delete_kv(stamp(), str(key), expected_index=cas)  # type: ignore[arg-type]
    return delete_kv_tree(stamp(), str(key))


def put(world: MemoryCatalog, *keys: str) -> None:
    for key in keys:
        world.do(set_kv(stamp(), key, b"v"))


def test_kv_delete_advances_index_of_its_own_prefix_only() -> None:
    world = MemoryCatalog.set_up()
    put(world, "a/1", "a/2", "b/1")
    before_b = read_keys_under(world.state, "b/").index
    world.do(delete_kv(stamp(), "a/1"))
    assert read_keys_under(world.state, "a/").index == world.state.index
    world.do(delete_kv_tree(stamp(), "a/"))
    assert read_keys_under(world.state, "a/").index == world.state.index
    assert read_keys_under(world.state, "b/").index == before_b


def test_prefix_watch_uses_narrowest_directory() -> None:
    world = MemoryCatalog.set_up()
    put(world, "a/b/c")
    touched = world.do(set_kv(stamp(), "a/bc", b"v"))
    assert watch_directory("a/b") in touched
    assert watch_directory("a/b/") not in touched
    assert watch_directory("a/b") == watch_directory("a/")
    deep = "/".join("x" * 30)
    assert watch_directory(deep) in _directory_watch_keys(deep + "y/z")
    assert len(_directory_watch_keys(deep)) == KV_WATCHED_DEPTH_MAX + 1


def test_tombstone_expiry_never_lowers_index() -> None:
    world = MemoryCatalog.set_up()
    put(world, "a/1", "a/2")
    world.do(delete_kv(stamp(), "a/2"))
    before = read_keys_under(world.state, "a/").index
    assert len(world.state.tombstones) == 1
    world.do(expire(stamp(2_000 + limits.TOMBSTONE_TTL_MS)))
    assert len(world.state.tombstones) == 0
    assert read_keys_under(world.state, "a/").index >= before


def test_large_recursive_kv_delete_is_applied_incrementally() -> None:
    world = MemoryCatalog.set_up()
    put(world, *(f"a/{n:04}" for n in range(300)))
    steps = apply_steps(world.state, delete_kv_tree(stamp(), "a/"), world.state.index + 1)
    count = sum(1 for _ in steps)
    assert count >= 8
    world.do(delete_kv_tree(stamp(), "a/"))
    assert not world.state[KV]


def test_each_large_kv_value_gets_its_own_snapshot_record() -> None:
    world = MemoryCatalog.set_up()
    for n in range(4):
        world.do(set_kv(stamp(), f"k{n}", bytes([n]) * KV_VALUE_BYTES_MAX))
    records = list(snapshot.encode(world.state))
    assert max(map(len, records)) < KV_VALUE_BYTES_MAX + 1024
    assert list(snapshot.decode(records)[KV].items()) == list(world.state[KV].items())


@pytest.mark.parametrize("key", ["", "a/../b", "../a", " a", "a ", "x" * 2049])
def test_ambiguous_keys_are_rejected(key: str) -> None:
    with pytest.raises(InvalidCommand, match=r"[Kk]ey"):
        MemoryCatalog.set_up().do(set_kv(stamp(), key))


def test_oversized_value_is_rejected() -> None:
    with pytest.raises(InvalidCommand, match="is too large"):
        MemoryCatalog.set_up().do(set_kv(stamp(), "a", b"x" * (KV_VALUE_BYTES_MAX + 1)))


def test_a_lock_needs_a_session() -> None:
    with pytest.raises(InvalidSession, match="invalid session"):
        MemoryCatalog.set_up().do(lock_kv(stamp(), "a", "11111111-2222-4333-8444-555555555555"))
