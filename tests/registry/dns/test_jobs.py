"""DNS leaves out an instance that a supervisor runs without a port."""

import pytest

from registry.catalog.tables.checks import Check
from tests.support.control_plane.catalog import MemoryCatalog, check, service
from tests.support.protocols.dns import Resolver, prepared, texts
from weft.protocol.supervised import APPLICATION_CHECK


def supervised(service_id, **fields):
    own = Check(
        "n1", f"service:{service_id}", APPLICATION_CHECK, "passing", service_id=service_id, type="ttl"
    )
    return service(service_id, "orders", **fields), own


@pytest.fixture
def ask():
    world = MemoryCatalog.set_up()
    world.register(*supervised("served", address="10.1.0.1"), *supervised("job", address="10.1.0.2", port=0))
    other = service("other", "orders", address="10.1.0.3", port=0)
    world.register(other, check("service:other", "other", type="ttl"))
    world.do(prepared("orders", {}))
    return Resolver(lambda: world.state).ask


@pytest.mark.parametrize("name", ["orders.service.consul", "orders.query.consul"])
def test_only_the_job_is_left_out(ask, name):
    assert sorted(texts(ask(name))) == ["10.1.0.1", "10.1.0.3"]
    assert len(texts(ask(name, "SRV"))) == 2


def test_address_of_a_job_does_not_lead_back_to_its_service(ask):
    names = [texts(ask(f"{last}.0.1.10.in-addr.arpa", "PTR")) for last in (1, 2, 3)]
    assert names == [["orders.service.dc1.consul."], [], ["orders.service.dc1.consul."]]
