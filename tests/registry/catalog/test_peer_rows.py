"""Services and intentions that name a peer or a gateway."""

from dataclasses import replace

import pytest

from registry.catalog import snapshot
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.intentions import INTENTIONS, set_intention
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
def test_peering_rows_survive_snapshot(name):
    state = after(COMMANDS[name]).state
    again = snapshot.decode(snapshot.encode(state))
    for table in (SERVICES, SERVICES_BY_KIND, INTENTIONS):
        assert list(again[table].items()) == list(state[table].items())


def test_intention_with_a_peer_inside_its_source_name_is_rejected():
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
