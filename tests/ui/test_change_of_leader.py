"""The figures of a page that is open while the leader dies."""

import http.client
import json
import re
import threading
from contextlib import ExitStack, closing
from http.server import ThreadingHTTPServer

import pytest
from playwright.sync_api import expect

from tests.support.forking import WEFT
from tests.support.processes import Processes, free_port
from tests.support.real_processes.dev_mesh import HOST
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import eventually
from tests.ui.browser import button, sign_in, visit
from tests.ui.shop import Application
from weft.identity.credential import Credential

pytestmark = pytest.mark.long

CALLS = 40


def start_instance(server, processes, folder, name, app_port, upstreams=()):
    sidecar = {"Port": free_port(), "Checks": [], "Proxy": {"Upstreams": list(upstreams)}}
    definition = {"Name": name, "Address": HOST, "Port": app_port, "Connect": {"SidecarService": sidecar}}
    credential = server.ok("PUT", "/v1/agent/service/register?credential", definition)
    path = folder / f"{name}.credential"
    Credential.from_json(json.dumps(credential)).write(path)
    admin = f"{HOST}:{free_port()}"
    processes.start(
        f"{name}-sidecar", [*WEFT, "sidecar", "--credential", str(path), "--admin-address", admin]
    )


def succeeds(port):
    try:
        with closing(http.client.HTTPConnection(HOST, port, timeout=30)) as connection:
            connection.request("GET", "/items")
            with connection.getresponse() as response:
                return response.status == 200
    except OSError:
        return False


@pytest.fixture
def mesh(tmp_path):
    """Three servers, the follower that has `web` and `orders`, and the port at which `web` calls `orders`."""
    with ExitStack() as stack:
        application = stack.enter_context(ThreadingHTTPServer((HOST, 0), Application))
        threading.Thread(target=application.serve_forever).start()
        stack.callback(application.shutdown)
        cluster = stack.enter_context(running_servers(tmp_path, 3))
        processes = Processes(tmp_path)
        stack.callback(processes.stop)
        server = cluster.followers()[0]
        server.ok(
            "PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        )
        server.ok("PUT", "/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "allow"})
        port = free_port()
        start_instance(server, processes, tmp_path, "orders", application.server_port)
        upstream = {"DestinationName": "orders", "LocalBindPort": port}
        start_instance(server, processes, tmp_path, "web", application.server_port, [upstream])
        eventually(lambda: succeeds(port), "web reaches orders")
        yield cluster, server, port


def test_page_says_where_the_figures_begin_and_calls_the_lost_past_unknown(tab, mesh):
    cluster, server, port = mesh
    main = tab.locator("main")
    state = tab.locator(".stats dd").first
    visit(tab, f"http://{server.told['http']}/ui/service?name=orders")
    sign_in(tab, TOKEN)

    def busy_step():
        assert succeeds(port)
        points = server.ok("GET", "/v1/mesh/history?service=orders")["Points"]
        return next((point["Time"] for point in points if point["Requests"]), None)

    visit(tab, f"{tab.url}&at={eventually(busy_step, 'the history has calls')}")
    expect(state).to_have_text("ok")

    cluster.leader().kill()
    expect(state).to_have_text("unknown")
    expect(main).to_contain_text("The history does not hold this time")
    expect(main).to_contain_text("the calls to orders are unknown")
    expect(main).not_to_contain_text("No sidecar reported")

    button(tab, "Leave the past").click()
    expect(main).to_contain_text(re.compile(r"The metrics begin at \d\d:\d\d:\d\d, when this server started"))
    expect(tab.get_by_role("img", name="Requests").locator(".gap")).not_to_have_count(0)
    assert all(succeeds(port) for _ in range(CALLS))
    eventually(
        lambda: server.ok("GET", "/v1/mesh/service/orders?window=60s")["Requests"] == CALLS,
        "the new leader counts what the client has counted",
    )
    expect(state).to_have_text("ok")
    expect(tab.get_by_role("table", name="Callers")).to_contain_text("web")
