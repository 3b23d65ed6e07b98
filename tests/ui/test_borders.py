"""The UI where calls cross a border: a peer's services and an ingress gateway, with real proxies."""

import http.client
from collections import Counter
from contextlib import closing

import pytest
from playwright.sync_api import expect

from tests.e2e.peering.small_cluster import SmallCluster
from tests.support.forking import WEFT
from tests.support.processes import free_port
from tests.support.waiting import eventually
from tests.ui.browser import assert_accessible, button, submit, visit

pytestmark = pytest.mark.long

SITE = "shop.example.com"


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    folder = tmp_path_factory.mktemp("clusters")
    both = SmallCluster(folder, "east", "west"), SmallCluster(folder, "west", "east")
    east, west = both
    with east.processes, west.processes:
        for cluster in both:
            cluster.start(WEFT)
            defaults = {"MeshGateway": {"Mode": "local"}, "Config": {"protocol": "http"}}
            cluster.api.ok("PUT", "/v1/config", {"Kind": "proxy-defaults", **defaults})
            cluster.api.intention(f"shop@{cluster.peer}", "shop", "allow")
        token = west.api.ok("POST", "/v1/peering/token", {"PeerName": "east"})["PeeringToken"]
        east.api.ok("POST", "/v1/peering/establish", {"PeerName": "west", "PeeringToken": token})
        west.export("shop")
        eventually(lambda: status_at(east.upstream) == 200, "a call crosses")
        yield both


def status_at(port, host=SITE):
    """The status of one request, or None while nothing listens."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        try:
            connection.request("GET", "/items", headers={"Host": host})
            with connection.getresponse() as response:
                return response.status
        except ConnectionError:
            return None


def count(port, host=SITE):
    return Counter(status_at(port, host) for _ in range(20))


def open_page(tab, cluster, page):
    visit(tab, f"http://{cluster.api.http}/ui/{page}")


def wait_until_ok(tab, table, port):
    """The calls that failed while the proxies started must first leave the window."""
    state = tab.get_by_role("table", name=table).get_by_role("row", name="shop").locator(".badge")
    eventually(lambda: count(port) == {200: 20} and state.all_inner_texts() == ["ok"], "the calls are ok")


def explain(tab, outcome, **fields):
    for label, text in fields.items():
        tab.get_by_label(label, exact=True).fill(text)
    button(tab, "Explain").click()
    expect(tab.locator(".outcome")).to_contain_text([outcome])


def test_both_clusters_show_the_calls_to_a_peers_service_and_its_owner_denies_them(tab, clusters):
    east, west = clusters
    open_page(tab, east, "service?name=shop@west")
    wait_until_ok(tab, "Callers", east.upstream)
    expect(tab.get_by_role("table", name="Instances")).to_contain_text("passing")
    expect(tab.locator(".tabs a")).to_have_text(["Overview", "Explain"])
    assert_accessible(tab)
    open_page(tab, east, "service?name=shop@west&tab=explain")
    explain(tab, "unknown the decision of shop@west is not known", Caller="shop")

    open_page(tab, west, "service?name=shop&tab=explain")
    explain(tab, "delivered", Caller="shop@east")
    open_page(tab, west, "intentions")
    tab.get_by_role("button", name="shop@east → shop: allow").click()
    tab.get_by_label("Action").select_option("deny")
    submit(tab, "Save")
    expect(tab.locator("#toasts")).to_contain_text("Saved shop@east → shop")
    assert set(count(east.upstream)) <= {403, 503}  # a caller that may call nothing loses its connection
    open_page(tab, west, "service?name=shop&tab=explain")
    explain(tab, "refused with 403", Caller="shop@east")


def test_ingress_is_listed_and_explained_by_the_host_of_a_request(tab, clusters):
    east, _ = clusters
    port = free_port()
    listener = {"Port": port, "Protocol": "http", "Services": [{"Name": "shop", "Hosts": [SITE]}]}
    east.api.ok("PUT", "/v1/config", {"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]})
    east.api.intention("edge", "shop", "allow")
    flags = ("--service=edge", "--bind=127.0.0.1", "--drain-timeout=0", f"--http-addr={east.api.http}")
    east.processes.start_weft("edge", "gateway", "ingress", *flags)
    eventually(lambda: status_at(port) == 200, "the site answers")

    open_page(tab, east, "peers")
    gateways = tab.get_by_role("table", name="Gateways")
    expect(gateways.get_by_role("row", name="mesh-gateway")).to_contain_text("passing")
    gateways.get_by_role("link", name="edge").click()
    wait_until_ok(tab, "Upstreams", port)
    assert_accessible(tab)

    open_page(tab, east, "service?name=shop&tab=explain")
    explain(tab, "delivered", Caller="edge", Headers=f"Host: {SITE}")
    assert count(port, "other.example.com") == {404: 20}
    explain(tab, "stopped it answers 404", Headers="Host: other.example.com")
    expect(tab.locator("main")).not_to_contain_text("--host")
    assert_accessible(tab)


def test_invitation_offers_to_inherit_the_rules_of_a_deleted_peer(tab, clusters):
    """It ends the peering, so it comes last."""
    _, west = clusters
    west.api.intention("shop@east", "shop", "allow")
    open_page(tab, west, "peers")
    button(tab, "Delete east").click()
    submit(tab, "Delete")
    expect(button(tab, "Delete east")).to_have_count(0)
    button(tab, "Invite a peer").click()
    tab.get_by_label("Peer name").fill("east")
    button(tab, "Create token").click()
    expect(tab.get_by_role("dialog").get_by_role("alert")).to_contain_text("would inherit")
    expect(tab.get_by_role("dialog")).not_to_contain_text("--accept")
    assert_accessible(tab)
    button(tab, "Inherit these rules").click()
    expect(tab.get_by_role("dialog", name="Peering token")).to_be_visible()
