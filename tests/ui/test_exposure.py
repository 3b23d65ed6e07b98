"""The page of a service names an instance that listens beyond loopback, and a permissive mode."""

import pytest

from tests.support.real_processes.dev import running_dev
from tests.ui.browser import visit
from weft.api_client.client import ApiClient
from weft.protocol.check_outputs import with_exposure
from weft_instance.supervisor.instance import Instance, Registration

pytestmark = pytest.mark.long


def test_exposed_instance_is_marked(tab):
    with running_dev() as dev:
        for port, addresses in (9001, ["0.0.0.0:9001"]), (9002, []):
            registration = Registration(ApiClient(dev.http), Instance("orders", f"orders-{port}", port))
            registration.register()
            registration.report_health(True, with_exposure("it listens", addresses))
        visit(tab, f"http://{dev.http}/ui/service?name=orders")
        rows = tab.get_by_role("table", name="Instances").get_by_role("row")
        rows.filter(has_text="orders-9002").wait_for()
        (marked,) = rows.filter(has_text="exposed").all_inner_texts()
        assert "orders-9001" in marked
        assert "Listens on 0.0.0.0:9001, where other machines can bypass its intentions" in marked


def test_permissive_service_is_called_open(tab):
    with running_dev() as dev:
        dev.ok("PUT", "/v1/config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
        for name, mode in ("orders", "permissive"), ("web", "strict"):
            dev.ok("PUT", "/v1/config", {"Kind": "service-defaults", "Name": name, "MutualTLSMode": mode})
            visit(tab, f"http://{dev.http}/ui/service?name={name}")
            tab.get_by_role("heading", name="Callers").wait_for()
            assert tab.get_by_text(f"{name} is open").count() == (mode == "permissive")
