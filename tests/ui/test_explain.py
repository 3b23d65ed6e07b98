"""Explain and a past view in Chromium, where calls fail although every check passes."""

import http.client
import socket
from contextlib import ExitStack, closing

import pytest
from playwright.sync_api import expect

from tests.support.real_processes.dev_mesh import HOST, DevMesh
from tests.support.waiting import eventually
from tests.ui.browser import visit
from tests.ui.test_service_states import application

pytestmark = pytest.mark.long

SERVICES = "stopped", "slow", "db"


@pytest.fixture
def mesh(tmp_path):
    with closing(DevMesh(tmp_path)) as mesh:
        yield mesh


def configure(mesh, kind, name, **fields):
    mesh.registry._ask("PUT", "config", {"Kind": f"service-{kind}", "Name": name, **fields})


def status(web, name):
    with closing(http.client.HTTPConnection(web.to(name), timeout=30)) as connection:
        connection.request("GET", "/")
        with connection.getresponse() as response:
            return response.status


def headline(tab, mesh, name):
    visit(tab, f"http://{mesh.registry.http}/ui/service?name={name}&tab=explain&source=web")
    return tab.locator(".outcome").inner_text()


def test_headline_of_explain_is_what_the_client_gets(tab, mesh):
    with ExitStack() as stack:
        apps = {name: stack.enter_context(application()) for name in SERVICES}
        for name in SERVICES:
            configure(mesh, "defaults", name, Protocol="tcp" if name == "db" else "http")
        for name in "stopped", "slow":
            configure(mesh, "intentions", name, Sources=[{"Name": "web", "Action": "allow"}])
        configure(mesh, "resolver", "slow", RequestTimeout="200ms")
        fault = {"Name": "lag", "Delay": {"Fixed": "1s"}, "EndsAt": "2999-01-01T00:00:00Z"}
        configure(mesh, "faults", "slow", Faults=[fault])
        called = [mesh.add(name, app_port=app.server_port) for name, app in apps.items()]
        web = mesh.add(
            "web", upstreams=SERVICES, upstream_config={"protocol": ""}, app_port=apps["db"].server_port
        )
        mesh.wait(web, *called)

        assert status(web, "slow") == 504
        assert (
            headline(tab, mesh, "slow") == "failed with 504 fault lag delays it beyond the timeout of 0.2 s"
        )

        with (
            pytest.raises(ConnectionResetError),
            socket.create_connection((HOST, web.upstreams["db"]), 30) as client,
        ):
            client.recv(1)
        assert headline(tab, mesh, "db") == "refused default deny, so the connection is reset"
        expect(tab.locator("#page")).not_to_contain_text("403")

        assert status(web, "stopped") == 200
        assert headline(tab, mesh, "stopped").startswith("delivered")
        apps["stopped"].shutdown()
        apps["stopped"].server_close()

        def agrees():
            assert status(web, "stopped") == 503
            return headline(tab, mesh, "stopped").startswith("failed with 503 no sidecar of stopped reaches")

        eventually(agrees, "Explain knows that the application is down")


def test_past_view_does_not_count_the_failures_of_then_against_the_instances_of_now(tab, mesh):
    with application() as well, application() as sick:
        configure(mesh, "intentions", "orders", Sources=[{"Name": "web", "Action": "allow"}])
        orders = [mesh.add("orders", at, app_port=app.server_port) for at, app in enumerate((well, sick), 1)]
        web = mesh.add("web", upstreams=["orders"], app_port=well.server_port)
        mesh.wait(web, *orders)
        sick.status = 500

        def step_with_a_sick_instance():
            status(web, "orders")
            for point in mesh.registry._ask("GET", "mesh/history?service=orders")["Points"]:
                graph = mesh.registry._ask("GET", f"mesh/graph?service=orders&at={point['Time']}")
                if any(service["SickInstances"] for service in graph["Services"]):
                    return point["Time"]
            return None

        at = eventually(step_with_a_sick_instance, "the history has the failures")
        sick.status = 200
        visit(tab, f"http://{mesh.registry.http}/ui/service?name=orders&at={at}")
        expect(tab.locator(".stats")).to_contain_text("Passing instances now2 of 2")
