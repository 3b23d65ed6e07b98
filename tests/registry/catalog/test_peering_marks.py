"""Services and intentions that name a peer or a gateway."""

import subprocess
import sys
from dataclasses import replace

import msgspec
import pytest
from registry.catalog.tables.peering_marks import PEERING_MARKS
from registry.levels import FeatureLevel

from registry.catalog import snapshot
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.cross_table.registrations import deregister_node, register
from registry.catalog.tables.intentions import INTENTIONS, delete_intention, set_intention
from registry.catalog.tables.services import (
    MESH_GATEWAY,
    SERVICES,
    SERVICES_BY_KIND,
    Proxy,
    Upstream,
    watch_kind,
)
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.errors import InvalidCommand
from registry.intentions import match
from tests.support.control_plane.catalog import MemoryCatalog, check, intention, node, proxy, service, stamp
from tests.support.real_processes.released import READ_SNAPSHOTS, released_source

OURS, THEIRS = Upstream("orders", 9000), Upstream("orders", 9001, destination_peer="west")
GATEWAY = service("gw", kind=MESH_GATEWAY)
SOURCES = [{"Name": "web", "Action": "deny"}, {"Name": "web", "Peer": "east", "Action": "allow"}]
COMMANDS = {
    "upstream": register(stamp(), node(), [proxy("web-1", "web", upstreams=(OURS, THEIRS))]),
    "gateway": register(stamp(), node(), [GATEWAY]),
    "intention": set_intention(stamp(), intention("web@east", "orders")),
    "entry": set_config_entry(
        stamp(),
        encode_entry(entry_from_json({"Kind": "service-intentions", "Name": "orders", "Sources": SOURCES})),
    ),
}


def after(*commands):
    world = MemoryCatalog.set_up()
    for command in commands:
        world.do(command)
    return world


@pytest.mark.parametrize("name", COMMANDS)
def test_peering_rows_require_feature_level_and_survive_snapshot(name):
    assert COMMANDS[name].version == FeatureLevel.PEERING
    state = after(COMMANDS[name]).state
    again = snapshot.decode(snapshot.encode(state))
    for table in (SERVICES, SERVICES_BY_KIND, INTENTIONS, PEERING_MARKS):
        assert list(again[table].items()) == list(state[table].items())


@pytest.mark.invariant("versions")
@pytest.mark.system
def test_earlier_release_rejects_snapshot_with_peering_rows(tmp_path):
    cleared = after(*COMMANDS.values(), delete_intention(stamp(), "web@east", "orders"))
    cleared.register(proxy("web-1", "web", upstreams=(OURS,)), service("gw"))
    worlds = [
        *map(after, COMMANDS.values()),
        cleared,
        after(COMMANDS["gateway"], deregister_node(stamp(), "n1")),
    ]
    said = subprocess.check_output(
        [sys.executable, "-c", READ_SNAPSHOTS],
        cwd=released_source(tmp_path),
        input=msgspec.msgpack.encode([list(snapshot.encode(it.state)) for it in worlds]),
        timeout=120,
    )
    lines = said.decode().splitlines()
    assert all("peering_mark" in line for line in lines[: len(COMMANDS)])
    assert lines[len(COMMANDS) :] == ["read", "read"]


def test_old_command_version_still_rejects_intention_with_peer_source():
    command = set_intention(stamp(), intention("web", "orders"))
    command.set_intention.intention.source = "web@east"
    with pytest.raises(InvalidCommand, match="SourceName 'web@east': use 1 to"):
        after(command)


def test_gateway_health_change_wakes_watchers_of_its_kind():
    assert watch_kind(MESH_GATEWAY) in after(COMMANDS["gateway"]).register(check("alive", "gw"))


@pytest.mark.parametrize(
    ("row", "said"),
    [
        (replace(GATEWAY, port=0), "Port: missing"),
        (replace(GATEWAY, name="a b"), "Service Name"),
        (replace(GATEWAY, connect_native=True), "cannot be native"),
        (replace(GATEWAY, proxy=Proxy("orders")), "give only Proxy.Config"),
        (proxy("w", "web", upstreams=(THEIRS, replace(THEIRS, local_bind_port=1))), "declared twice"),
        (proxy("w", "web", upstreams=(replace(THEIRS, destination_peer="*"),)), "no peer name"),
        (proxy("w", "web", upstreams=(replace(THEIRS, datacenter="dc1"),)), "either DestinationPeer"),
    ],
)
def test_invalid_peer_or_gateway_registration_is_rejected(row, said):
    with pytest.raises(InvalidCommand, match=said):
        after().register(row)


@pytest.mark.invariant("peer-names")
def test_intention_source_matches_only_its_own_cluster():
    rules = [
        ("*", "*", True),
        ("web", "orders", False),
        ("*@east", "orders", True),
        ("cart@east", "orders", False),
    ]
    state = after(*(set_intention(stamp(), intention(*it)) for it in rules)).state
    allowed = {
        (source, destination)
        for source in ("web", "web@east", "cart@east", "web@north")
        for destination in ("orders", "stock")
        if match.check(state, source, destination, default_allow=True).rows.allowed
    }
    assert allowed == {("web", "stock"), ("web@east", "orders")}
    assert [it.source for it in match.match_source(state, "cart@east").rows] == ["cart@east", "*@east"]
