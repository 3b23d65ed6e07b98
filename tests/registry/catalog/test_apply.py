"""The state machine as a whole: deterministic, total, and answering a retry once."""

import hashlib
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.catalog import snapshot
from registry.catalog.apply import apply, check_proposal, check_supported
from registry.catalog.command import Stamp
from registry.catalog.cross_table.acl import delete_acl, set_acl
from registry.catalog.cross_table.entries import delete_config_entry, set_config_entry
from registry.catalog.cross_table.registrations import (
    deregister_check,
    deregister_node,
    deregister_services,
    register,
)
from registry.catalog.cross_table.txn import build_txn
from registry.catalog.expiry import expire
from registry.catalog.health import read_connect_nodes, read_service_nodes
from registry.catalog.request_dedup import ResultCache
from registry.catalog.schema import TABLES
from registry.catalog.state import State
from registry.catalog.tables import experiments
from registry.catalog.tables.acl_tokens import bootstrap_acl
from registry.catalog.tables.checks import read_checks_by_status, update_check
from registry.catalog.tables.cluster_version import COMMAND_VERSION, PREVIOUS_VERSION
from registry.catalog.tables.config_entries import read_config_entries, read_config_entry
from registry.catalog.tables.coordinates import COORDINATES, WATCH_COORDINATES, Coordinate, set_coordinate
from registry.catalog.tables.credentials import (
    mint_credential,
    read_credential,
    record_leaf,
    revoke_credential,
)
from registry.catalog.tables.events import EVENTS, WATCH_EVENTS, Event, fire_event
from registry.catalog.tables.experiments import (
    EXPERIMENTS,
    WATCH_EXPERIMENTS,
    Experiment,
    watch_experiments_on,
)
from registry.catalog.tables.intentions import delete_intention, read_intention, set_intention
from registry.catalog.tables.kv import (
    delete_kv,
    delete_kv_tree,
    lock_kv,
    read_key,
    read_keys_under,
    set_kv,
    unlock_kv,
)
from registry.catalog.tables.nodes import read_nodes
from registry.catalog.tables.prepared_queries import (
    QUERIES,
    WATCH_QUERIES,
    PreparedQuery,
    delete_query,
    set_query,
)
from registry.catalog.tables.roots import read_roots
from registry.catalog.tables.services import Upstream, read_node, read_service_names
from registry.catalog.tables.sessions import (
    Session,
    create_session,
    end_session,
    read_node_sessions,
    read_session,
    read_sessions,
)
from registry.catalog.tables.virtual_addresses import enable_addresses, enable_reuse_delay
from registry.catalog.tree import Tree
from registry.config_entries.schema import canonical_json
from registry.errors import InvalidCommand, LogCorrupt, ResultCode, UnknownCommand
from registry.intentions.entry import list_entries, read_entry
from tests.support.control_plane.acl import acl_bootstrap, acl_id, acl_rows
from tests.support.control_plane.catalog import (
    MemoryCatalog,
    check,
    digest,
    intention,
    node,
    proxy,
    read_instance,
    read_revocations,
    root,
    service,
    set_roots,
    stamp,
)
from weft.pb.catalog.v1 import command_pb2 as pb
from weft.pb.catalog.v1 import txn_pb2

ROOT = Path(__file__).resolve().parents[3]
_RESET = b'{"EndsAt":"1970-01-01T01:00:00Z","Name":"%s","Reset":true}'
_names = st.sampled_from(["a", "b", "c", "*", "", "no name"])
_statuses = st.sampled_from(["passing", "warning", "critical", "odd"])
_times = st.integers(-5, 10**8)
_cas = st.sampled_from([None, 0, 3])
_entries: st.SearchStrategy[dict[str, Any]] = st.one_of(
    st.builds(
        lambda it, to: {"Kind": "service-resolver", "Name": it, "Redirect": {"Service": to}}, _names, _names
    ),
    st.builds(
        lambda it, to: {
            "Kind": "service-splitter",
            "Name": it,
            "Splits": [{"Service": to, "Weight": 40}, {"ServiceSubset": "v1", "Weight": 60}],
        },
        _names, _names,
    ),
    st.builds(
        lambda it, sources, jwt: {
            "Kind": "service-intentions",
            "Name": it,
            "Meta": {"k": it},
            "Sources": [{"Name": source, "Action": "allow"} for source in sources],
            **({"JWT": {"Providers": [{"Name": "a"}]}} if jwt else {}),
        },
        _names, st.lists(_names, max_size=3, unique=True), st.booleans(),
    ),
    st.builds(
        lambda it: {
            "Kind": "jwt-provider", "Name": it, "JSONWebKeySet": {"Remote": {"URI": "https://a.b/c"}}
        },
        _names,
    ),
    st.builds(
        lambda it, said: {"Kind": "service-defaults", "Name": it, "MeshGateway": {}, "Protocol": said},
        _names, st.sampled_from(["tcp", "http"]),
    ),
)  # fmt: skip
_keys = st.sampled_from(["", "a", "a/", "a/b", "a/b/c", "ab", "b/ç d", " a", "a/../b"])
_sessions = st.integers(1, 4)
_values = st.sampled_from([b"", b"1", b"\xff" * 99])
_kv_commands = st.one_of(
    st.builds(
        lambda key, value, flags, index: set_kv(
            stamp(), key, value, flags, expected_index=index
        ),
        _keys, _values, st.sampled_from([0, 1, 2**64 - 1]), _cas,
    ),
    st.builds(lambda key, index: delete_kv(stamp(), key, expected_index=index), _keys, _cas),
    st.builds(lambda key: delete_kv_tree(stamp(), key), _keys),
    st.builds(
        lambda time, key, it, value: lock_kv(stamp(time), key, acl_id(it), value),
        _times, _keys, _sessions, _values,
    ),
    st.builds(lambda key, it: unlock_kv(stamp(), key, acl_id(it)), _keys, _sessions),
    st.builds(
        lambda it, on, checks, behavior, delay: create_session(
            stamp(), Session(acl_id(it), on, "s", delay, behavior, "10s", checks)
        ),
        _sessions, st.sampled_from(["n1", "a"]), st.sampled_from([(), ("n",), ("ca",)]),
        st.sampled_from(["release", "delete"]), st.sampled_from([0, 15_000, 60_000]),
    ),
    st.builds(lambda it: end_session(stamp(), acl_id(it)), _sessions),
)  # fmt: skip
_transactions = st.lists(_kv_commands.filter(lambda it: it.HasField("change_kv")), max_size=4).map(
    lambda steps: build_txn(stamp(), txn_pb2.Txn(ops=[txn_pb2.TxnOp(kv=it.change_kv.op) for it in steps]))
)
_other_commands = st.one_of(
    st.builds(
        lambda n, name, on: fire_event(stamp(), Event(0, acl_id(n), name, b"p", on)),
        st.integers(1, 9), _names, st.sampled_from(["", "n1", "("]),
    ),
    st.builds(
        lambda on, error: set_coordinate(stamp(), Coordinate(on, "", (0.5,) * 8, error)),
        st.sampled_from(["n1", "a", "b"]), st.sampled_from([0.0, 1.5, float("nan")]),
    ),
    st.builds(
        lambda n, name, it, is_template, update: set_query(
            stamp(),
            PreparedQuery(
                acl_id(n), name, it and acl_id(it), "", is_template, "", b'{"Service":{"Service":"a"}}'
            ),
            update=update,
        ),
        st.integers(1, 4), _names, st.sampled_from(["", 1, 2]), st.booleans(), st.booleans(),
    ),
    st.builds(lambda n: delete_query(stamp(), acl_id(n)), st.integers(1, 4)),
    st.builds(
        lambda name, on: experiments.start_experiment(
            stamp(),
            Experiment(name, on, _RESET % name.encode(), 0),
        ),
        _names, _names,
    ),
    st.builds(lambda: enable_addresses(stamp())),
    st.builds(lambda: enable_reuse_delay(stamp())),
    st.builds(lambda name: experiments.end_experiments(stamp(), [(name, 0)], "stopped"), _names),
)  # fmt: skip
_commands = st.one_of(
    _other_commands,
    _kv_commands,
    _transactions,
    st.builds(
        lambda time, on, it, name, status: register(
            stamp(time),
            node(on),
            [service(it, name, on, tags=(name,)), proxy(it, name, on, upstreams=(Upstream("a", 1),))],
            [check("c" + it, it, status, on), check("n", "", status, on)],
        ),
        _times, _names, _names, _names, _statuses,
    ),
    st.builds(
        lambda time, on, it: deregister_services(stamp(time), on, [it]), _times, _names, _names
    ),
    st.builds(lambda on: deregister_node(stamp(), on), _names),
    st.builds(lambda on, it: deregister_check(stamp(), on, "c" + it), _names, _names),
    st.builds(
        lambda on, it, to: update_check(stamp(), on, "c" + it, to, "o"), _names, _names, _statuses
    ),
    st.builds(
        lambda a, b, yes: set_intention(stamp(), intention(a, b, yes)),
        _names, _names, st.booleans(),
    ),
    st.builds(lambda a, b: delete_intention(stamp(), a, b), _names, _names),
    st.builds(lambda on, it: mint_credential(stamp(), f"dc1/{on}/{it}", digest(it)), _names, _names),
    st.builds(lambda on, it: revoke_credential(stamp(), f"dc1/{on}/{it}"), _names, _names),
    st.builds(
        lambda on, it, serial, end: record_leaf(stamp(), f"dc1/{on}/{it}", digest(it), serial, end),
        _names, _names, st.integers(0, 2**160), _times,
    ),
    st.builds(lambda it, epoch: set_roots(stamp(), [root(it)], epoch), _names, st.integers(0, 3)),
    st.builds(lambda time: expire(stamp(time)), _times),
    st.builds(
        lambda n, time, end: set_acl(stamp(time), acl_rows(n, time + end)),
        st.integers(1, 9), _times, st.sampled_from([0, 60_000, 10**7]),
    ),
    st.builds(lambda n: delete_acl(stamp(), token=acl_id(n)), st.integers(1, 9)),
    st.builds(lambda n: delete_acl(stamp(), policy=acl_id(n)), st.integers(1, 9)),
    st.builds(lambda n: delete_acl(stamp(), auth_method=f"m{n}"), st.integers(1, 9)),
    st.builds(lambda n: bootstrap_acl(stamp(), acl_bootstrap(n)), st.integers(1, 9)),
    st.builds(
        lambda entry, index: set_config_entry(stamp(), canonical_json(entry), index), _entries, _cas
    ),
    st.builds(
        lambda entry, index: delete_config_entry(stamp(), entry["Kind"], entry["Name"], index),
        _entries, _cas,
    ),
)  # fmt: skip


def _content(state: State) -> dict[str, object]:
    """Every field, trees as the lists of what they hold."""
    fields = {name: getattr(state, name) for name in State.__struct_fields__}
    del fields["slots"]
    for table in TABLES:
        for number, slot in enumerate((table, *getattr(table, "secondary", ()))):
            fields[f"{table.layout.table} {number}"] = state[slot]
    return {
        name: list(it.items()) if isinstance(it, Tree | ResultCache) else it for name, it in fields.items()
    }


@settings(max_examples=60, deadline=None)
@given(st.lists(_commands, max_size=40))
def test_any_state_round_trips_through_snapshot(steps: list[pb.Command]) -> None:
    """Also the secondary indexes, tombstones and answers: the restored server goes on identically."""
    world = MemoryCatalog.set_up()
    for step in steps:
        world.attempt(step)
    restored = snapshot.decode(snapshot.encode(world.state))
    assert _content(restored) == _content(world.state)
    assert list(snapshot.encode(restored)) == list(snapshot.encode(world.state))


@settings(max_examples=60, deadline=None)
@given(st.lists(_commands, max_size=30))
def test_query_index_advances_whenever_its_result_changes(steps: list[pb.Command]) -> None:
    """What a query answers may change only if its index moved, and one of its keys was touched."""
    world = MemoryCatalog.set_up()
    queries = [
        lambda state: read_service_nodes(state, "a"),
        lambda state: read_connect_nodes(state, "a"),
        lambda state: read_node(state, "a"),
        lambda state: read_nodes(state),
        lambda state: read_service_names(state),
        lambda state: read_checks_by_status(state),
        lambda state: read_instance(state, "dc1/a/a"),
        lambda state: read_credential(state, "dc1/a/a"),
        lambda state: read_revocations(state),
        lambda state: read_roots(state),
        lambda state: read_intention(state, "a", "b"),
        lambda state: read_config_entry(state, "service-splitter", "a"),
        lambda state: read_config_entries(state, "service-resolver"),
        lambda state: read_key(state, "a/b"),
        lambda state: read_session(state, acl_id(1)),
        lambda state: read_sessions(state),
        lambda state: state.read(list(state[EVENTS].values()), WATCH_EVENTS),
        lambda state: state.read(list(state[COORDINATES].values()), WATCH_COORDINATES),
        lambda state: state.read(list(state[QUERIES].values()), WATCH_QUERIES),
        lambda state: state.read(list(state[EXPERIMENTS].values()), WATCH_EXPERIMENTS),
        lambda state: state.read(experiments.running_experiments(state, "a"), watch_experiments_on("a")),
        lambda state: read_node_sessions(state, "a"),
        lambda state: read_keys_under(state, ""),
        lambda state: read_keys_under(state, "a"),
        lambda state: read_keys_under(state, "a/b"),
        lambda state: read_keys_under(state, "a/b/"),
        lambda state: read_entry(state, "a"),
        lambda state: list_entries(state),
    ]
    for step in steps:
        before = [query(world.state) for query in queries]
        done = world.attempt(step)
        for query, old in zip(queries, before, strict=True):
            new = query(world.state)
            assert new.index >= old.index
            if new.rows != old.rows:
                assert new.index == world.state.index
                assert done.touched & set(new.keys)


def test_recreated_row_clears_its_tombstone() -> None:
    """Else it would be dropped by age while it is read, and a restored server would disagree."""
    world = MemoryCatalog.set_up()
    for time_ms in (2_000, 3_000):
        world.register(service("web-1", "web"))
        world.do(deregister_services(stamp(time_ms), "n1", ["web-1"]))
    assert {key[0] for key, _ in world.state.tombstones.items()} == {3_000}
    world.register(service("web-1", "web"))
    assert len(world.state.tombstones) == 0
    assert _content(snapshot.decode(snapshot.encode(world.state))) == _content(world.state)


_wild = st.builds(
    lambda kind, data: (kind, data),
    st.sampled_from([*range(10, 30), *range(40, 80)]),
    st.binary(max_size=200),
)


@pytest.mark.invariant("determinism")
@settings(max_examples=400, deadline=None)
@given(_wild, st.sampled_from([PREVIOUS_VERSION, COMMAND_VERSION]))
def test_a_known_command_with_any_content_never_raises(wild: tuple[int, bytes], version: int) -> None:
    """Any bytes that can enter the log have an outcome. The previous release lets every known command in."""
    kind, data = wild
    head = expire(stamp())
    head.ClearField("expire")
    head.version = version
    length = bytes([len(data) & 0x7F | 0x80, len(data) >> 7])
    tag = (kind << 3) | 2
    encoded = head.SerializeToString() + bytes([tag & 0x7F | 0x80, tag >> 7]) + length + data
    try:
        command = pb.Command.FromString(encoded)
        (check_proposal if version == COMMAND_VERSION else check_supported)(command)
    except DecodeError, UnknownCommand, InvalidCommand:
        return
    assert apply(MemoryCatalog.set_up().state, command, 3).state.index == 3


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(
    "encoded",
    [
        pb.Command(version=COMMAND_VERSION + 1, expire=pb.Expire()).SerializeToString(),
        pb.Command(version=1).SerializeToString(),
        pb.Command(version=1).SerializeToString() + b"\xfa\x06\x00",  # body of number 111
        pb.Command(version=1, expire=pb.Expire()).SerializeToString() + b"\xf8\x06\x01",
    ],
)
def test_unknown_command_halts_state_machine(encoded: bytes) -> None:
    with pytest.raises(UnknownCommand):
        apply(State(), pb.Command.FromString(encoded), 1)


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(("check_id", "code"), [("c", ResultCode.INVALID), ("missing", ResultCode.NOT_FOUND)])
def test_invalid_input_in_an_old_log_keeps_its_refusal(check_id: str, code: ResultCode) -> None:
    world = MemoryCatalog.set_up()
    world.register(check("c"))
    write = update_check(stamp(), "n1", check_id, "splendid", "")
    write.version = PREVIOUS_VERSION
    done = apply(world.state, write, world.state.index + 1)
    assert (done.answer.code, done.touched) == (code, frozenset())


def test_retried_command_gets_cached_result_without_reapplying() -> None:
    world = MemoryCatalog.set_up()
    write = set_intention(stamp(), intention("a", "b"))
    first = world.attempt(write)
    world.do(delete_intention(stamp(), "a", "b"))
    again = world.attempt(write)
    assert again.answer == first.answer
    assert again.touched == frozenset()
    assert read_intention(world.state, "a", "b").rows is None


def test_a_retry_of_a_refused_write_is_refused_again() -> None:
    world = MemoryCatalog.set_up()
    write = update_check(stamp(), "n1", "c", "passing", "")
    first = world.attempt(write)
    world.register(check("c"))
    assert world.attempt(write).answer == first.answer
    assert first.answer.code


def test_cached_command_results_are_evicted_by_age_and_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.catalog.limits.RESULTS_PER_GENERATION", 4)
    monkeypatch.setattr("registry.catalog.limits.RESULT_GENERATIONS_MAX", 2)
    world = MemoryCatalog()
    writes = [expire(stamp()) for _ in range(20)]
    for write in writes:  # at the indexes 1 to 20, so the newest generation is index 20 alone
        world.do(write)
    known = [world.state.answers.get(write.request_id) is not None for write in writes]
    assert known == [False] * 11 + [True] * 9
    assert len(world.state.answers) == 9
    for _ in range(4):
        world.do(expire(stamp(time_ms=10**9)))
    assert len(world.state.answers) == 5


def test_restored_server_evicts_same_cached_command_results_as_original(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.catalog.limits.RESULTS_PER_GENERATION", 4)
    monkeypatch.setattr("registry.catalog.limits.RESULT_GENERATIONS_MAX", 2)
    world = MemoryCatalog()
    for _ in range(30):
        world.do(expire(stamp()))
        restored = snapshot.decode(snapshot.encode(world.state))
        assert restored.answers.older == world.state.answers.older
        step = expire(stamp())
        assert list(snapshot.encode(apply(restored, step, restored.index + 1).state)) == list(
            snapshot.encode(apply(world.state, step, restored.index + 1).state)
        )


def test_a_write_without_a_request_id_is_refused() -> None:
    done = MemoryCatalog().attempt(expire(Stamp(1, b"short")))
    assert "request_id" in done.answer.message


def test_earlier_state_view_is_unaffected_by_later_writes() -> None:
    world = MemoryCatalog.set_up()
    old, content = world.state, _content(world.state)
    world.register(service("web-1", "web"), check("c", "web-1"))
    assert _content(old) == content


@pytest.mark.parametrize("damage", [b"", b"\xff", b"\x08\x63"])
def test_undecodable_snapshot_raises_log_corrupt(damage: bytes) -> None:
    with pytest.raises(LogCorrupt):
        snapshot.decode([damage])
    with pytest.raises(LogCorrupt):
        snapshot.decode([next(snapshot.encode(State())), b"\x00"])


def _replay() -> str:
    """Digest of a snapshot after a fixed log that uses many sets and mappings."""
    world = MemoryCatalog.set_up()
    for number in range(60):
        name = f"s{number % 7}"
        meta = {f"k{it}": str(number) for it in range(5)}
        world.register(service(f"i{number}", name, meta=meta, tags=(f"t{number % 3}",)), check(f"c{number}"))
        world.do(set_intention(stamp(), intention(name, f"s{number % 5}")))
        world.do(mint_credential(stamp(), f"dc1/n1/i{number}", digest(name)))
        world.do(record_leaf(stamp(), f"dc1/n1/i{number}", digest(name), number + 1, 10**6 + number))
        if number % 3 == 0:
            world.do(deregister_services(stamp(), "n1", [f"i{number}"]))
    return hashlib.sha256(b"".join(snapshot.encode(world.state))).hexdigest()


@pytest.mark.invariant("determinism")
@pytest.mark.system
def test_snapshot_is_independent_of_python_hash_seed() -> None:
    script = "from tests.registry.catalog.test_apply import _replay; print(_replay())"
    digests = {
        subprocess.run(
            [sys.executable, "-c", script],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)},
            cwd=ROOT,
            check=True,
            capture_output=True,
            timeout=60,
        ).stdout
        for seed in ("1", "4242")
    }
    assert len(digests) == 1
    assert len(digests.pop().strip()) == 64
