"""The UI at an agent, which has neither the catalog nor the figures, and forwards streams."""

import pytest
from playwright.sync_api import expect

from tests.e2e.holding_app import get
from tests.e2e.peering import named_app
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import eventually
from tests.ui.browser import button, sign_in, submit, visit

pytestmark = pytest.mark.long


@pytest.fixture
def site(tmp_path):
    """The agent, and the port at which its `web` calls its `shop`."""
    with (
        running_servers(tmp_path, 1) as cluster,
        running_agents(cluster, 1) as (agent,),
        Processes(tmp_path) as processes,
    ):
        app_port = free_port()
        upstream = free_port()
        agent.ok("PUT", "/v1/config", {"Kind": "proxy-defaults", "Config": {"protocol": "http"}})
        agent.ok("PUT", "/v1/connect/intentions/exact?source=web&destination=shop", {"Action": "allow"})
        processes.start_python("app", named_app.__name__, str(app_port), "shop")
        common = (
            f"--http-addr={agent.told['http']}",
            f"--token-file={tmp_path / 'token'}",
            "--drain-timeout=0",
        )
        for name, calls in ("shop", ()), ("web", (f"--upstream=shop={upstream}",)):
            ports = (f"--port={app_port}", f"--sidecar-port={free_port()}")
            processes.start_weft(name, "sidecar", f"--service={name}", *ports, *calls, *common)
        eventually(lambda: get(upstream) == (200, b"shop"), "a call arrives")
        yield agent, upstream


def test_agent_shows_calls_taps_them_and_takes_a_change(tab, site):
    agent, upstream = site
    visit(tab, f"http://{agent.told['http']}/ui/mesh?select=web+shop")
    sign_in(tab, TOKEN)
    edge = tab.get_by_role("application").get_by_role("button", name="web → shop: ok")
    eventually(lambda: get(upstream) and edge.count(), "the calls are drawn")

    tab.get_by_role("link", name="Tap these calls").click()
    button(tab, "Start tap").click()
    expect(tab.get_by_text("Listening to 1 sidecar.")).to_be_visible()
    rows = tab.get_by_role("row", name="web → shop GET")
    eventually(lambda: get(upstream) and rows.count(), "a call is tapped")

    tab.get_by_role("link", name="Experiments").click()
    button(tab, "Start experiment").click()
    tab.get_by_label("Percent of requests").fill("100")
    submit(tab, "Start")
    eventually(lambda: {get(upstream)[0] for _ in range(20)} == {503}, "every call gets 503")
    visit(tab, f"http://{agent.told['http']}/ui/service?name=shop&tab=explain&source=web")
    expect(tab.locator(".outcome .badge")).to_have_text(["failed with 503"])
