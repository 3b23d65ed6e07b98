"""Released programs verify today's backups, and released servers never restore one with less in it."""

import json
import lzma
import subprocess
import sys
from functools import cache

import msgspec
import pytest
from registry.levels import FeatureLevel

from registry.backup.released_columns import RELEASED_COLUMNS, RELEASED_LEVEL
from registry.backup.wrapping import OTHER_DATACENTER, unwrap, wrap
from registry.catalog import snapshot
from registry.catalog.apply import apply
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.cross_table.registrations import register
from registry.catalog.state import State
from registry.catalog.tables.authority import AUTHORITY
from registry.catalog.tables.cluster import init_cluster
from registry.catalog.tables.intentions import Intention, set_intention
from registry.catalog.tables.makers import MAKERS, add_maker
from registry.catalog.tables.roots import ROOTS
from registry.catalog.tables.seen_calls import record_calls
from registry.catalog.tables.sessions import Session, create_session
from registry.config_entries.kinds import encode_entry, entry_from_json
from tests.support.control_plane.catalog import CLUSTER, check, node, stamp
from tests.support.real_processes.released import FOURTH_RELEASE, THIRD_RELEASE, released_source
from tests.support.sources import PROJECT
from weft.pb.catalog.v1.change_pb2 import NoteCalls
from weft.pb.catalog.v1.state_pb2 import SnapshotHead

SAMPLES = PROJECT / "tests/samples"
DECODE = """
import sys, msgspec
from registry.catalog import snapshot
for records in msgspec.msgpack.decode(sys.stdin.buffer.read()):
    snapshot.decode(records)
"""
# Prints the level, and each column with the fields of the values that are nested in it.
DESCRIBE = """
import json, typing
from registry.catalog import schema, snapshot
from registry.catalog.columns import Layout

def nested(hint):
    is_row = getattr(hint, "__module__", "").startswith(("registry", "ca."))
    fields = typing.get_type_hints(hint) if is_row else {}
    inner = [it for each in (*typing.get_args(hint), *fields.values()) for it in nested(each)]
    return [*fields, *inner]

layouts = [it.layout for it in schema.TABLES] + [it for it in vars(snapshot).values() if type(it) is Layout]
columns = {it.table: {name: nested(hint) for name, hint in it._hints.items()} for it in layouts}
print(json.dumps([schema.COMMAND_VERSION, columns]))
"""


def read_sample(path):
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()))


@cache
def snapshots_of_every_level():
    return [it for path in sorted(SAMPLES.glob("catalog*")) for it in read_sample(path)["snapshots"].values()]


def state_after(*commands):
    state = State()
    for index, command in enumerate((init_cluster(stamp(), CLUSTER), *commands), 1):
        state = apply(state, command, index).state
    return state


def written(level=0, **entry):
    command = set_config_entry(stamp(), encode_entry(entry_from_json({"Name": "orders", **entry})))
    command.version = max(command.version, level)
    return command


def wrapped(state):
    return list(wrap(state, list(snapshot.encode(state))))


def is_refused(state):
    return SnapshotHead.FromString(wrapped(state)[0]).cluster.datacenter == OTHER_DATACENTER


def python(script, folder, data=b""):
    done = subprocess.run([sys.executable, "-c", script], input=data, cwd=folder, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def test_wrapping_loses_nothing():
    for records in snapshots_of_every_level():
        assert unwrap(wrap(snapshot.decode(records), records)) == records


def test_stored_sample_unwraps():
    sample = read_sample(SAMPLES / "wrapped-1.msgpack.xz")
    assert sample["wrapped"] != sample["records"] == unwrap(sample["wrapped"])


def test_snapshot_without_new_data_is_unchanged():
    old = Intention("web", "orders", True, "0c0ffee0-1111-4111-8111-111111111111")
    state = state_after(set_intention(stamp(), old), written(Kind="service-defaults", Protocol="http"))
    assert wrapped(state) == list(snapshot.encode(state))


def test_older_server_may_restore_without_the_order_of_sources_and_seen_methods():
    pair = NoteCalls.Pair(source="job", destination="orders", methods=["a.B/C"], has_unnamed=True)
    sources = [{"Name": "web", "Action": "deny"}]
    state = state_after(
        written(FeatureLevel.MANAGED, Kind="service-intentions", Sources=sources),
        record_calls(stamp(), [pair], by_method=True),
    )
    assert wrapped(state) != list(snapshot.encode(state))
    assert not is_refused(state)


def test_older_server_may_restore_without_the_makers_of_sessions():
    session = create_session(stamp(), Session("0c0ffee0-1111-4111-8111-111111111111", node().name))
    add_maker(State(), session, "a token")
    state = state_after(register(stamp(), node(), []), session)
    assert state[MAKERS] and not is_refused(state)


def test_older_server_may_restore_without_the_codes_of_checks():
    state = state_after(register(stamp(), node(), [], [check("ttl", code="ttl_expired")]))
    assert wrapped(state) != list(snapshot.encode(state))
    assert not is_refused(state)


def test_older_server_may_restore_without_the_findings_of_a_watch():
    *_, records = read_sample(SAMPLES / "catalog-level-48.msgpack.xz")["snapshots"].values()
    state = snapshot.decode(records)
    assert wrapped(state) != records and not is_refused(state)


def test_older_server_may_restore_without_a_pending_key_but_not_without_a_chain():
    states = map(snapshot.decode, read_sample(SAMPLES / "catalog-level-44.msgpack.xz")["snapshots"].values())
    seen = {
        (any(root.external_chain_der for root in it[ROOTS].values()), is_refused(it))
        for it in states
        if it[AUTHORITY] and (it[AUTHORITY].pending_key or it[AUTHORITY].oldest_key)
    }
    assert seen == {(False, False), (True, True)}


@pytest.mark.invariant("versions")
def test_older_server_must_refuse_a_newer_entry_or_intention():
    assert is_refused(state_after(written(Kind="service-defaults", MaxInboundRequests=1)))
    keys = {"Remote": {"URI": "https://idp.example/keys"}}
    provider = written(Kind="jwt-provider", Name="idp", JSONWebKeySet=keys)
    assert not is_refused(state_after(provider))
    jwt_only = written(Kind="service-intentions", JWT={"Providers": [{"Name": "idp"}]})
    assert is_refused(state_after(provider, jwt_only))


@pytest.mark.invariant("versions")
@pytest.mark.system
@pytest.mark.parametrize("release", [THIRD_RELEASE, FOURTH_RELEASE], ids=lambda it: it[:7])
def test_release_decodes_backups_of_every_level(tmp_path, release):
    backups = [list(wrap(snapshot.decode(it), it)) for it in snapshots_of_every_level()]
    python(DECODE, released_source(tmp_path, release), msgspec.msgpack.encode(backups))


@pytest.mark.system
def test_released_columns_are_those_of_the_release_and_nest_nothing_new(tmp_path):
    level, released = json.loads(python(DESCRIBE, released_source(tmp_path, THIRD_RELEASE)))
    del released["restore_part"]
    assert (level, {table: {*it} for table, it in released.items()}) == (RELEASED_LEVEL, RELEASED_COLUMNS)
    _, today = json.loads(python(DESCRIBE, PROJECT))
    added = {
        f"{table}.{column}: {name}"
        for table, columns in released.items()
        for column, names in columns.items()
        for name in {*today[table][column]} - {*names}
    }
    # The table `instance_mark` guards this one.
    assert added == {"service.proxy: destination_instance"}, "store a new field in a column of its own"
