"""The operator's pages in Chromium: editing, hostile text, a read-only token, and axe."""

import base64
import json
import re
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue
from urllib.parse import quote

import grpc
import pytest
from playwright.sync_api import expect

from tests.e2e.company_ca.pki import Company
from tests.e2e.company_ca.steps import install
from tests.support.control_plane.mesh_streams import csr
from tests.support.processes import free_port
from tests.support.real_processes.dev import running_dev
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.ui.browser import HOSTILE, assert_accessible, checked_tab, sign_in, visit, wait_until_drawn
from weft.formats import hcl
from weft.identity.credential import Credential
from weft.pb.mesh.v1 import mesh_pb2, mesh_pb2_grpc

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with running_servers(tmp_path_factory.mktemp("server"), 1) as cluster:
        yield cluster.leader()


@contextmanager
def signed_in(browser, server, secret):
    with checked_tab(browser, base_url=f"http://{server.told['http']}/ui/") as tab:
        visit(tab, "nodes")
        sign_in(tab, secret)
        yield tab


@pytest.fixture(scope="module")
def tab(browser, server):
    with signed_in(browser, server, TOKEN) as page:
        yield page


def click(scope, name, role="button"):
    scope.get_by_role(role, name=name, exact=True).click()


def submit(tab, label, fields=()):
    dialog = tab.locator("dialog[open]").last
    for name, value in dict(fields).items():
        dialog.get_by_label(name, exact=True).fill(value)
    click(dialog, label)


def shows(tab, *texts):
    for text in texts:
        expect(tab.locator("body")).to_contain_text(text)


def inspect(tab, *texts):
    """The page shows the texts as text, fits the window, and passes axe."""
    shows(tab, *texts)
    wait_until_drawn(tab)
    assert tab.locator("img[src=x], main script").count() == 0
    assert tab.evaluate("() => document.documentElement.scrollWidth <= innerWidth")
    assert_accessible(tab)


def revealed_secret(tab):
    expect(tab.locator("dialog pre")).to_be_hidden()
    tab.get_by_text("Show the secret").click()
    secret = tab.locator("dialog pre").inner_text()
    inspect(tab)
    submit(tab, "Close")
    return secret


def test_failing_node_is_listed_first_and_page_updates_on_recovery(server, tab):
    service = {"ID": HOSTILE, "Service": HOSTILE, "Tags": [HOSTILE]}
    check = {"Name": HOSTILE, "ServiceID": HOSTILE, "Output": f"said {HOSTILE}", "Notes": HOSTILE}
    node = {"Node": "vm-9", "Address": "127.0.0.9", "NodeMeta": {"rack": HOSTILE}, "Service": service}
    server.ok("PUT", "/v1/catalog/register", node | {"Check": check | {"Status": "critical"}})
    visit(tab, "nodes")
    inspect(tab, "0 of 1 instance healthy")
    tab.locator("tbody a").first.click()
    inspect(tab, f"said {HOSTILE}", f"rack: {HOSTILE}", "critical")
    server.ok("PUT", "/v1/catalog/register", node | {"Check": check | {"Status": "passing"}})
    expect(tab.locator("main")).not_to_contain_text("critical")


def test_sidecar_page_shows_certificate_and_nack_reason(server, tab):
    definition = {"Name": "web", "Port": free_port(), "Connect": {"SidecarService": {"Port": free_port()}}}
    metadata = [
        Credential.from_json(
            server.call("PUT", "/v1/agent/service/register?credential", definition)[2]
        ).metadata()
    ]
    visit(tab, "sidecars")
    expect(tab.locator("tbody")).to_contain_text("absent")
    shows(tab, "no valid certificate")
    trust, requests = grpc.ssl_channel_credentials(server.told["registry_ca_pem"].encode()), SimpleQueue()
    with grpc.secure_channel(server.told["grpc"], trust) as channel:
        mesh = mesh_pb2_grpc.MeshStub(channel)
        mesh.SignCertificate(mesh_pb2.SignCertificateRequest(csr_der=csr()), metadata=metadata)
        deltas = mesh.Subscribe(iter(requests.get, None), metadata=metadata)
        requests.put(mesh_pb2.SubscribeRequest(hello={"sidecar_version": "7.8.9"}))
        requests.put(mesh_pb2.SubscribeRequest(ack={"nonce": next(deltas).nonce, "error": HOSTILE}))
        inspect(tab, HOSTILE, "7.8.9", "in 3 days")
        requests.put(None)


def test_a_key_is_created_and_deleted(server, tab):
    key = f"app/?#%41 {HOSTILE}"
    visit(tab, "keys")
    click(tab, "New key")
    submit(tab, "Create", {"Key": key, "Value": HOSTILE})
    expect(tab.locator("h1")).to_have_text(key)
    inspect(tab)
    assert server.call("GET", f"/v1/kv/{quote(key)}?raw")[2].decode() == HOSTILE
    click(tab, "app/", "link")
    inspect(tab, "Delete folder", "?#%41")
    click(tab, "New key")
    submit(tab, "Create", {"Key": key})
    shows(tab, "exists already")
    submit(tab, "Cancel")
    server.ok("PUT", "/v1/kv/apple", b"")
    click(tab, "Delete folder")
    shows(tab, "this deletes 1 key")
    server.ok("PUT", "/v1/kv/app/late", b"")
    submit(tab, "Delete")
    shows(tab, "Nothing was done: this deletes 2 keys")
    submit(tab, "Delete anyway")
    click(tab, "apple", "link")
    click(tab, "Delete")
    submit(tab, "Delete")
    expect(tab.locator("h1")).to_have_text("Keys")
    assert server.call("GET", "/v1/kv/app?keys")[0] == 404


def test_saving_key_preserves_bytes_and_flags_and_detects_conflict(server, tab):
    value, flags = "\ufeffé\r\nb\r\n".encode(), 2**64 - 3
    server.ok("PUT", f"/v1/kv/ini?flags={flags}", value)
    visit(tab, "keys?key=ini")
    click(tab, "Save")
    shows(tab, "Saved")
    (row,) = server.ok("GET", "/v1/kv/ini")
    assert (base64.b64decode(row["Value"]), row["Flags"]) == (value, flags)
    visit(tab, "keys?key=ini")
    server.ok("PUT", "/v1/kv/ini", b"\xff\xfe")
    click(tab, "Save")
    shows(tab, "Someone changed this key")
    tab.reload()
    shows(tab, "//4=")
    assert tab.locator("textarea").count() == 0


def test_policy_role_and_token_created_in_ui_grant_access(server, tab):
    for number in range(9):
        server.ok("PUT", "/v1/acl/policy", {"Name": f"other-{number}"})
    visit(tab, "access?tab=policies")
    click(tab, "New policy")
    submit(tab, "Create", {"Name": "writer", "Description": HOSTILE, "Rules": "key {"})
    expect(tab.locator("dialog [role=alert]")).not_to_be_empty()
    submit(tab, "Create", {"Rules": 'key "k" { policy = "write" }'})
    inspect(tab, "All policies", HOSTILE)

    visit(tab, "access?tab=roles")
    click(tab, "New role")
    tab.locator("dialog").get_by_role("searchbox").fill("writ")
    tab.get_by_label("writer").check()
    submit(tab, "Create", {"Name": "team", "Description": HOSTILE})
    shows(tab, "All roles", HOSTILE)

    visit(tab, "access")
    click(tab, "New token")
    tab.get_by_label("team").check()
    inspect(tab)
    submit(tab, "Create", {"Description": HOSTILE, "Lifetime": "1h"})
    secret = revealed_secret(tab)
    assert server.call("PUT", "/v1/kv/k", b"", token=secret)[0] == 200
    click(tab, "All tokens", "link")
    inspect(tab, "role team", HOSTILE)
    assert secret not in tab.content()
    for section, name, user in (
        ("Policies", "writer", "roles lose the policy: team"),
        ("Roles", "team", HOSTILE),
    ):
        click(tab, section, "link")
        click(tab, name, "link")
        click(tab, "Delete")
        expect(tab.get_by_role("dialog")).to_contain_text(user)
        submit(tab, "Cancel")
        visit(tab, "access")
    click(tab, HOSTILE, "link")
    click(tab, "Delete")
    submit(tab, "Delete")
    shows(tab, "New token")
    assert server.call("PUT", "/v1/kv/k", b"", token=secret)[0] == 403


def test_deleting_a_token_first_names_the_instances_that_it_revokes(server, tab):
    identities = [{"ServiceName": name} for name in ("leaked", "late", "listed")]
    made = server.ok("PUT", "/v1/acl/token", {"ServiceIdentities": identities})
    for name in "leaked", "listed":
        path = "/v1/agent/service/register?credential"
        assert server.call("PUT", path, {"Name": name}, token=made["SecretID"])[0] == 200
    server.ok("PUT", f"/v1/operator/machine/{server.name}", {"Add": ["listed"]})
    visit(tab, f"access?id={made['AccessorID']}")
    click(tab, "Delete")
    expect(tab.locator("dialog li")).to_have_text([re.compile("this revokes .*/leaked$")])
    expect(tab.locator("dialog small")).to_have_text(re.compile("go on: .*/listed"))
    assert server.call("PUT", path, {"Name": "late"}, token=made["SecretID"])[0] == 200
    submit(tab, "Delete")
    expect(tab.locator("dialog [role=alert]")).to_contain_text("/late")
    assert "late" in server.ok("GET", "/v1/catalog/services")
    inspect(tab)
    submit(tab, "Delete anyway")
    shows(tab, "New token")
    assert {"leaked", "late", "listed"} & {*server.ok("GET", "/v1/catalog/services")} == {"listed"}
    server.ok("PUT", "/v1/agent/service/deregister/listed")


def test_editing_token_keeps_fields_not_in_form(server, tab):
    grants = {
        "Policies": [{"Name": "builtin/global-read-only"}],
        "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc2"]}],
        "NodeIdentities": [{"NodeName": "vm", "Datacenter": "dc1"}],
        "TemplatedPolicies": [{"TemplateName": "builtin/service", "TemplateVariables": {"Name": "db"}}],
    }
    old = server.ok("PUT", "/v1/acl/token", {"ExpirationTTL": "1h", "Local": True, **grants})
    visit(tab, f"access?id={old['AccessorID']}")
    click(tab, "Edit")
    submit(tab, "Save", {"Description": "renamed"})
    expect(tab.locator("h1")).to_have_text("renamed")
    new = server.ok("GET", f"/v1/acl/token/{old['AccessorID']}")
    assert {name for name in old if old[name] != new[name]} == {"Description", "Hash", "ModifyIndex"}


def test_a_config_entry_is_planned_saved_and_deleted(server, tab):
    entry = {"Kind": "service-defaults", "Name": "orders", "Meta": {"note": HOSTILE}}
    path, editor = "/v1/config/service-defaults/orders", tab.get_by_label("Entry as HCL or JSON")
    visit(tab, "config")
    click(tab, "New entry")
    submit(tab, "Continue")
    expect(editor).to_have_value(re.compile('Protocol += "grpc"'))
    editor.fill(editor.input_value().replace("grpc", "smoke"))
    click(tab, "Show plan")
    inspect(tab, "Line 3: Protocol: 'smoke' must be one of")
    editor.fill(json.dumps(entry))
    click(tab, "Show plan")
    inspect(tab, "Meta.note")
    assert server.call("GET", path)[0] == 404
    submit(tab, "Save", {"Note": HOSTILE})
    expect(tab.locator("h1")).to_have_text("orders")
    assert hcl.loads(editor.input_value())["Meta"] == server.ok("GET", path)["Meta"] == entry["Meta"]
    expect(tab.get_by_role("table", name="History")).to_contain_text(HOSTILE)

    editor.fill(editor.input_value() + "\n")
    server.ok("PUT", "/v1/config", entry | {"Protocol": "grpc"})
    shows(tab, "The entry has changed since you began to edit")
    click(tab, "Show plan")
    shows(tab, "Someone changed this entry")
    click(tab, "Keys", "link")
    submit(tab, "Cancel")
    expect(editor).to_have_value(re.compile(r"\n\n$"))
    tab.locator("main").get_by_role("link").click()
    submit(tab, "Discard it")
    inspect(tab, "New entry")
    click(tab, "orders", "link")
    click(tab, "Delete")
    submit(tab, "Delete")
    shows(tab, "This entry is deleted")
    assert server.call("GET", path)[0] == 404
    for number in range(11):
        server.ok("PUT", "/v1/config", entry | {"Name": f"later-{number}"})
    visit(tab, "config")
    tab.get_by_role("row", name="deleted").get_by_role("link", name="orders", exact=True).click()
    shows(tab, "This entry is deleted")


def test_a_key_with_two_slashes_never_opens_its_namesake(server, tab):
    server.ok("PUT", "/v1/kv/twin/b", b"one slash")
    visit(tab, "keys?key=twin//b")
    shows(tab, "does not exist")
    visit(tab, "keys?prefix=twin//")
    shows(tab, "This folder has no key")
    click(tab, "New key")
    submit(tab, "Create", {"Key": "twin//b", "Value": "two slashes"})
    expect(tab.get_by_label("Value")).to_have_value("two slashes")
    click(tab, "/", "link")
    click(tab, "b", "link")
    click(tab, "Delete")
    submit(tab, "Delete")
    shows(tab, "This folder has no key")
    assert server.call("GET", "/v1/kv/twin/b?raw")[2] == b"one slash"


def test_a_manager_changes_which_services_a_machine_may_run(server, tab):
    def listed():
        return server.ok("GET", "/v1/operator/machines")[0]["Services"]

    visit(tab, f"node?name={server.name}")
    click(tab, "Change the list")
    submit(tab, "Save", {"Services": "a b"})
    expect(tab.locator("dialog [role=alert]")).to_contain_text("Services")
    submit(tab, "Save", {"Services": "\n".join([*listed(), "cart", "mail"])})
    inspect(tab, "Services that it may run", "cart")
    path = "/v1/agent/service/register?credential"
    assert server.call("PUT", path, {"Name": "cart"})[0] == 200
    click(tab, "Change the list")
    submit(tab, "Save", {"Services": "mail"})
    expect(tab.locator("dialog [role=alert]")).to_contain_text(re.compile("revokes the instance .*/cart"))
    assert "cart" in listed()
    submit(tab, "Save anyway")
    expect(tab.locator("#page")).not_to_contain_text("cart")
    assert listed() == ["mail"]


def test_ca_root_can_be_rotated_from_ui(server, tab):
    visit(tab, "ca")
    click(tab, "Edit settings")
    submit(tab, "Save", {"Leaf lifetime": "71h"})
    shows(tab, "71h")
    click(tab, "Rotate the root")
    submit(tab, "Rotate")
    inspect(tab, "Old root", "The old root retires")
    shows(tab, server.ok("GET", "/v1/connect/ca/roots")["ActiveRootID"])
    assert tab.get_by_role("button", name="Rotate the root").count() == 0


@pytest.mark.peer("openssl")
def test_ca_page_warns_before_end_of_external_chain_and_after_its_lapse(browser, tmp_path):
    company = Company(tmp_path / "company")
    with (
        running_servers(tmp_path, 1) as cluster,
        signed_in(browser, server := cluster.leader(), TOKEN) as tab,
    ):
        install(server, company, partial(company.sign, days=29))
        visit(tab, "ca")
        inspect(tab, "The external chain expires", "A self-signed root replaces it", "weft ca install-chain")

        install(server, company, partial(company.sign, days=31))
        visit(tab, "ca")
        inspect(tab, server.ok("GET", "/v1/connect/ca/roots")["ActiveRootID"], "CN=Root,O=Example")
        expect(tab.locator("main")).not_to_contain_text("weft ca install-chain")

        # A real lapse takes an hour at least.
        settings = server.ok("GET", "/v1/connect/ca/configuration")
        for state, text in ("active", "Active root"), ("lapsed", "weft ca rotate --self-signed"):
            settings["State"] = {"Rotation": "steady", "ExternalChain": state}
            tab.route("**/v1/connect/ca/configuration*", lambda route: route.fulfill(json=settings))
            tab.reload()
            inspect(tab, text)
            assert tab.get_by_role("button", name="Rotate the root").count() == 0


def test_two_clusters_are_peered_through_ui(server, tab):
    gateway = {"Service": "border", "Kind": "mesh-gateway", "Port": free_port()}
    server.ok("PUT", "/v1/catalog/register", {"Node": "edge", "Address": "127.0.0.1", "Service": gateway})
    visit(tab, "peers")
    click(tab, "Invite a peer")
    submit(tab, "Create token", {"Peer name": "west"})
    token = revealed_secret(tab)
    with running_dev() as west, tab.context.new_page() as other:
        exports = [{"Name": "*", "Consumers": [{"Peer": "east"}]}]
        west.ok("PUT", "/v1/config", {"Kind": "exported-services", "Services": exports})
        visit(other, f"http://{west.http}/ui/access")
        shows(other, "everyone may do everything")
        click(other, "Peers and gateways", "link")
        click(other, "Accept a token")
        submit(other, "Establish", {"Peer name": "east", "Peering token": token})
        submit(other, "Peer anyway")
        inspect(tab, "active", "border")
        click(tab, "Delete west")
        submit(tab, "Delete")
        shows(other, "terminated")


def poisoned(value):
    """Every text, and every list that was empty, becomes hostile. Times stay."""
    if isinstance(value, dict):
        return {key: poisoned(it) for key, it in value.items()}
    if isinstance(value, list):
        return [poisoned(it) for it in value] or [HOSTILE]
    return HOSTILE if isinstance(value, str) and not value.endswith("Z") else value


@pytest.mark.parametrize(("page", "path"), [("ca", "connect/ca/roots"), ("peers", "peerings")])
def test_markup_from_peer_or_certificate_is_escaped(server, tab, page, path):
    """The API takes no markup for these pages, so the test puts it into a real response."""
    server.ok("POST", "/v1/peering/token", {"PeerName": "south"})
    answer = poisoned(server.ok("GET", f"/v1/{path}"))
    server.ok("DELETE", "/v1/peering/south")
    tab.route(f"**/v1/{path}*", lambda route: route.fulfill(json=answer))
    visit(tab, page)
    shows(tab, HOSTILE)
    assert tab.locator("img[src=x], main script").count() == 0


def test_read_only_token_sees_no_edit_controls(browser, server):
    token = server.ok("PUT", "/v1/acl/token", {"Policies": [{"Name": "builtin/global-read-only"}]})
    server.ok("PUT", "/v1/kv/docs/one", HOSTILE.encode())
    server.ok("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "shop", "Meta": {"a": HOSTILE}})
    server.ok("POST", "/v1/peering/token", {"PeerName": "north"})
    pages = {
        "keys?prefix=docs/": "one",
        "keys?key=docs/one": HOSTILE,
        "config": "shop",
        "config?kind=service-defaults&name=shop": HOSTILE,
        "config?kind=mesh": "may not write",
        "access": token["AccessorID"],
        f"access?id={token['AccessorID']}": "global-read-only",
        "ca": "Leaf lifetime",
        "peers": "north",
    }
    diff = re.compile(r"^Change \d+$")
    with signed_in(browser, server, token["SecretID"]) as tab:
        for page, text in pages.items():
            visit(tab, page)
            expect(tab.locator("main")).to_contain_text(text)
            buttons = tab.locator("main button:not(th *)").filter(has_not_text=diff)
            assert set(buttons.all_inner_texts()) <= {"Go to", "Sign in"}, page
        visit(tab, "config?kind=service-defaults&name=shop")
        tab.get_by_role("button", name=diff).first.click()
        expect(tab.get_by_role("dialog").get_by_role("button")).to_have_text(["Close"])
        write = (
            "() => import('/ui/lib/api.js').then((api) => api.send('PUT', 'kv/x')).catch((it) => it.status)"
        )
        assert tab.evaluate(write) == 403
