"""What a unit's sidecar, alone or in a shared proxy, does for a deploy."""

import pytest

from tests.e2e.shared_proxy.machine import running_machine
from tests.support.waiting import eventually
from weft_instance.supervisor.updates import Request, Step, ask

SUBSETS = {"v1": {"Filter": "Service.Meta.version == v1"}}


@pytest.mark.parametrize("proxy", ["main", ""], ids=["shared", "alone"])
def test_new_version_reaches_both_rows_and_the_gate_sees_that_no_route_leads_to_it(tmp_path, proxy):
    def admitted():
        reply = ask(machine.units.state_dir("orders"), Request(Step.ADMIT))
        return not reply.waits_for and (reply.unrouted, reply.unserved)

    with running_machine(tmp_path) as machine:
        machine.define("orders", proxy=proxy, WEFT_META="version=v1")
        machine.start("orders")
        resolver = {"Kind": "service-resolver", "Name": "orders", "DefaultSubset": "v1", "Subsets": SUBSETS}
        machine.server.ok("PUT", "/v1/config", resolver)
        assert eventually(admitted, "it is in service") == ("", ())

        relabel = Request(Step.RELABEL, {"WEFT_META": "version=v2"})
        eventually(lambda: not ask(machine.units.state_dir("orders"), relabel).waits_for, "it is registered")
        for kind in "service", "connect":
            (row,) = machine.server.ok("GET", f"/v1/health/{kind}/orders")
            assert row["Service"]["Meta"] == {"version": "v2"}
        assert admitted() == ("no route leads to it", ("subset v1 of orders",))
        unit = machine.units.services["orders"]
        eventually(lambda: unit.status == "healthy, but gets no calls: no route leads to it", "it shows")

        machine.server.ok("DELETE", "/v1/config/service-resolver/orders")
        eventually(lambda: unit.status == "in service", "the status follows the routes")
