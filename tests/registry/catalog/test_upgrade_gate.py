"""What a cluster writes while one of its servers runs the previous release, and once none does."""

from dataclasses import replace

import pytest

from registry.catalog import snapshot, upgrade_gate
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.cross_table.entry_sets import apply_entries
from registry.catalog.cross_table.registrations import deregister_node, register
from registry.catalog.restore import digest_of, restore_part
from registry.catalog.state import State
from registry.catalog.tables.checks import Check
from registry.catalog.tables.cluster import init_cluster
from registry.catalog.tables.cluster_version import (
    CLUSTER_VERSION,
    COMMAND_VERSION,
    PREVIOUS_VERSION,
    ClusterVersion,
)
from registry.catalog.tables.intentions import set_intention
from registry.catalog.tables.kv import set_kv
from registry.catalog.upgrade_gate import fit_to_servers, is_upgraded, previous_terms, terms_of
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.config_entries.schema import fields_of
from registry.config_entries.service_defaults import UpstreamConfig
from registry.errors import InvalidCommand, LogCorrupt, ServerTooOld
from tests.samples.logs import log_names, read_log
from tests.support.control_plane.catalog import CLUSTER, MemoryCatalog, intention, node, server, stamp
from tools.terms import all_terms
from weft.pb.catalog.v1.change_pb2 import ApplyEntries, EntryWrite
from weft.pb.catalog.v1.command_pb2 import Command

pytestmark = pytest.mark.invariant("versions")

MIXED = {"a": COMMAND_VERSION, "b": PREVIOUS_VERSION}
RESOLVER = {
    "Kind": "service-resolver",
    "Name": "web",
    "LoadBalancer": {"Policy": "ring_hash"},
    "Subsets": {"v1": {"Filter": 'Service.Meta.version == v1 and Checks.Status != "warning"'}},
}
BODY = encode_entry(entry_from_json(RESOLVER))
PERMISSIONS = b'[{"Action":"allow","HTTP":{"PathPrefix":"/"}}]'


def entry():
    return set_config_entry(stamp(), BODY)


def folder():
    return apply_entries(
        stamp(), ApplyEntries(writes=[EntryWrite(kind="service-resolver", name="web", body=BODY)])
    )


def previous(command):
    command.version = PREVIOUS_VERSION
    return command


@pytest.mark.parametrize(
    ("build", "term"),
    [
        (lambda: set_kv(stamp(), "key"), ("Command", "change_kv")),
        (lambda: set_kv(stamp(), "key", expected_index=3), ("Verb", "2")),
        (lambda: register(stamp(), node(), [], [Check("n1", "c", "c", code="other")]), ("Check", "code")),
        (entry, ("Kind", "service-resolver")),
        (entry, ("service-resolver.LoadBalancer", "Policy")),
        (entry, ("service-resolver.LoadBalancer.Policy", "ring_hash")),
        (entry, ("Filter.Service", "Meta")),
        (entry, ("Filter.Checks", "Status")),
        (folder, ("service-resolver.Subsets", "Filter")),
        (
            lambda: set_intention(stamp(), replace(intention("a", "b"), permissions_json=PERMISSIONS)),
            ("service-intentions.Sources.Permissions.HTTP", "PathPrefix"),
        ),
    ],
)
def test_write_with_a_term_that_the_previous_release_lacks_waits_for_the_last_server(
    monkeypatch, build, term
):
    command = build()
    assert fit_to_servers(command, State(), MIXED)
    assert command.version == PREVIOUS_VERSION

    monkeypatch.setattr(upgrade_gate, "previous_terms", lambda: previous_terms() - {term})
    with pytest.raises(ServerTooOld, match=rf"^{'.'.join(term)} needs .* but b may still run"):
        fit_to_servers(build(), State(), MIXED)
    command = build()
    assert not fit_to_servers(command, State(), dict.fromkeys(MIXED, COMMAND_VERSION))
    assert command.version == COMMAND_VERSION


def test_refusal_names_the_nodes_that_are_behind_or_unknown(monkeypatch):
    world = MemoryCatalog()
    world.do(register(stamp(), node(), [server("b", PREVIOUS_VERSION)]))
    monkeypatch.setattr(upgrade_gate, "previous_terms", frozenset)
    with pytest.raises(ServerTooOld, match="but c, n1 may still run"):
        fit_to_servers(entry(), world.state, MIXED | {"c": 0})


def test_command_of_the_previous_release_keeps_its_version():
    command = entry()
    command.version = 5
    assert not fit_to_servers(command, State(), MIXED)
    assert command.version == 5


def test_gate_lets_through_all_that_the_releases_have_written():
    commands = (Command.FromString(record) for name in log_names() for record in read_log(name) if record)
    assert {term for command in commands for term in terms_of(command)} - previous_terms() == set()


def test_no_term_of_the_previous_release_is_gone_or_renamed():
    assert previous_terms() - all_terms() == set()


def test_registrations_read_no_new_key_of_their_config():
    """A stored `Config` may hold anything under a key that was unknown. Mark a new one `only_in_entries`."""

    def keys(owner, kind):
        for _, spec, _ in fields_of(kind).values():
            if spec.is_supported and not spec.is_only_in_entries:
                yield owner, spec.name
                yield from keys(f"{owner}.{spec.name}", spec.inner) if spec.inner else ()

    assert set(keys("service-defaults.UpstreamConfig.Defaults", UpstreamConfig)) <= previous_terms()


def test_first_command_of_this_release_raises_the_version_for_good():
    world = MemoryCatalog()
    world.do(previous(set_kv(stamp(), "a")))
    assert not is_upgraded(world.state)
    assert snapshot.decode(snapshot.encode(world.state), newest=PREVIOUS_VERSION)
    # A server of the previous release halts at a refused command too.
    assert world.attempt(deregister_node(stamp(), "missing")).answer.code
    world.do(previous(set_kv(stamp(), "b")))
    assert is_upgraded(snapshot.decode(snapshot.encode(world.state)))


def test_snapshot_of_the_next_release_is_refused():
    newer = State(slots={CLUSTER_VERSION: ClusterVersion(COMMAND_VERSION + 1)})
    with pytest.raises(LogCorrupt, match="newer Weft"):
        snapshot.decode(snapshot.encode(newer))


def test_restore_neither_raises_nor_lowers_the_version():
    mixed = MemoryCatalog()
    mixed.do(previous(init_cluster(stamp(), CLUSTER)))
    upgraded = MemoryCatalog.set_up()

    def restore(world):
        records = list(snapshot.encode(world.state))
        return restore_part(stamp(), bytes(16), 0, records, digest_of(records))

    with pytest.raises(InvalidCommand, match="upgrade all servers first"):
        mixed.do(previous(restore(upgraded)))
    upgraded.do(restore(mixed))
    assert is_upgraded(upgraded.state)
    assert not is_upgraded(mixed.state)
