"""Addresses and keys that only clients read are stored as written. Those that proxies dial are hosts."""

from dataclasses import replace

import pytest

from registry.catalog.cross_table.registrations import register
from registry.catalog.health import read_service_nodes
from registry.catalog.old_logs import Since
from registry.catalog.tables.services import MESH_GATEWAY, SERVICES, Service, TaggedAddress
from registry.errors import InvalidCommand
from registry.local_services.check_definition import CheckDefinitionBody, to_check_spec
from registry.mesh.endpoints import build_endpoints
from tests.support.control_plane.catalog import MemoryCatalog, node, stamp
from weft.formats.reader import read

NODE = node("vm1")
PLAIN = Service(NODE.name, "a", "orders", NODE.datacenter, port=1)
URL = {"grpc": TaggedAddress("grpc://10.0.0.1:9000?isSecure=false", 9000)}
FREE = [
    (NODE, replace(PLAIN, tagged_addresses=URL)),
    (NODE, replace(PLAIN, address="[fd00::1]")),
    (replace(NODE, meta={"topology.kubernetes.io/zone": "a"}), PLAIN),
    (replace(NODE, tagged_addresses={"wan": "vm1.example."}), PLAIN),
]


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(("on", "row"), FREE)
def test_free_text_is_stored_but_not_by_an_old_command(on, row):
    catalog = MemoryCatalog.set_up()
    command = register(stamp(), on, [row])
    command.version = Since.FREE_TEXTS - 1
    with pytest.raises(InvalidCommand):
        catalog.do(command)
    catalog.do(register(stamp(), on, [row]))
    assert replace(catalog.state[SERVICES].get((on.name, row.id)), indexes=row.indexes) == row


@pytest.mark.parametrize(
    "row",
    [
        replace(PLAIN, address="http://a", connect_native=True),
        replace(PLAIN, kind=MESH_GATEWAY, tagged_addresses={"wan": URL["grpc"]}),
        replace(PLAIN, address="a\nb"),
        replace(PLAIN, tagged_addresses={"a": TaggedAddress("a" * 513, 1)}),
    ],
)
def test_dialled_address_is_a_host_and_any_is_bounded(row):
    with pytest.raises(InvalidCommand, match="Address"):
        MemoryCatalog.set_up().do(register(stamp(), NODE, [row]))


def test_egress_gateway_gets_only_what_it_can_dial():
    catalog = MemoryCatalog.set_up()
    addresses = ("[fd00::1]", "db.example.", "http://db/path", "[0.0.0.0]")
    rows = [replace(PLAIN, id=str(number), address=address) for number, address in enumerate(addresses)]
    catalog.do(register(stamp(), NODE, rows))
    built = build_endpoints(catalog.state, read_service_nodes(catalog.state, "orders").rows)
    assert [endpoint.address for endpoint in built.endpoints] == ["fd00::1", "db.example"]


def test_check_with_several_targets_probes_the_one_that_consul_does():
    check = to_check_spec(
        read(CheckDefinitionBody, {"GRPC": "a:1", "TCP": "a:2", "Shell": "sh", "Interval": "1s"})
    )
    assert (check.type, check.definition.tcp, check.definition.grpc) == ("tcp", "a:2", "")
