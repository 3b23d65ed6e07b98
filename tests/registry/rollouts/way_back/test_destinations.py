"""Which destinations beyond the mesh are known to serve."""

import pytest

from registry.catalog.schema import new_draft
from registry.catalog.tables.imported_services import IMPORTED_SERVICES, ImportedService
from registry.catalog.tables.peer_health import PeerHealth, put_health
from registry.config_entries.routing import Subset
from registry.rollouts.way_back.destinations import Destination
from weft.pb.peering.v1.exports_pb2 import ExportedService


@pytest.mark.parametrize(("is_live", "is_healthy"), [(True, True), (True, False), (False, True)])
async def test_peer_must_be_live_and_list_a_healthy_instance(shop, is_live, is_healthy):
    export = ExportedService(name="ledger", targets=[{"endpoints": {"endpoints": [{"healthy": is_healthy}]}}])
    draft = new_draft(shop.state, shop.state.index + 1, shop.state.time_ms)
    draft.put(IMPORTED_SERVICES, ImportedService("west", "ledger", export.SerializeToString()))
    put_health(draft, PeerHealth("west", is_live))
    assert Destination("ledger", Subset(), "west").can_serve(draft.state) == (is_live and is_healthy)


@pytest.mark.parametrize("status", ["passing", "critical"])
async def test_service_behind_egress_gateway_needs_a_healthy_instance(shop, status):
    outside = {"Name": "pay", "Address": "127.0.0.1", "Port": 1, "Check": {"TTL": "1h", "Status": status}}
    await shop.told("PUT", "/v1/agent/service/register", outside)
    await shop.apply({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "pay"}]})
    assert Destination("pay", Subset(), "").can_serve(shop.state) == (status == "passing")
