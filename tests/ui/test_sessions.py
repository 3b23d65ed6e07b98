"""Signing in with Chromium: at a follower over TLS, at an agent, and behind HAProxy."""

from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from tests.support.identity import tokens
from tests.support.plugins import external_programs
from tests.support.processes import Child, free_port, wait_for_port
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.ui.browser import assert_accessible, checked_tab, sign_in, visit, wait_until_drawn

HAPROXY = """
defaults
  mode http
  timeout connect 60s
  timeout client 60s
  timeout server 60s
frontend other_application
  bind 127.0.0.1:{other}
  bind 127.0.0.1:{other_tls} ssl crt {pem}
  http-request return content-type text/html string "<a>link</a><form method=post><button>go</button></form>"
listen ops
  bind 127.0.0.1:{port} ssl crt {pem}
  http-request deny unless {{ path_beg /kept /tools/weft/ }}
  http-request set-header Host {agent} if {{ path_beg /tools/weft/ }}
  http-request replace-path /tools/weft(/.*) \\1
  server agent {agent}
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The agent's default token may do everything, so a page that falls back to it stands out."""
    folder, haproxy = tmp_path_factory.mktemp("site"), external_programs.require("haproxy")
    ports = {name: free_port() for name in ("port", "other", "other_tls")}
    ops = f"https://ops.localhost:{ports['port']}"
    flags = (
        f"--ui-origin={ops}/kept",
        f"--ui-origin={ops}/tools/weft",
        f"--default-token-file={folder}/token",
    )
    with running_servers(folder, 3) as cluster, running_agents(cluster, 1, *flags) as (agent,):
        pem, config = folder / "proxy.pem", folder / "haproxy.cfg"
        pem.write_text("".join((folder / f"dc1-server-s1{it}.pem").read_text() for it in ("", "-key")))
        config.write_text(HAPROXY.format(pem=pem, agent=agent.told["http"], **ports))
        urls = {
            "follower": f"https://{cluster.followers()[0].told['https']}",
            "agent": f"http://{agent.told['http']}",
            "proxy": f"{ops}/kept",
            "rewriting-proxy": f"{ops}/tools/weft",
        }
        with Child([haproxy, "-db", "-n", "100", "-f", config]) as proxy:
            wait_for_port(proxy, ports["port"])
            yield SimpleNamespace(urls=urls, cluster=cluster, ok=agent.ok, **ports)


@pytest.fixture
def tab(browser):
    with checked_tab(browser, ignore_https_errors=True) as page:
        yield page


def new_token(site):
    token = site.ok(
        "PUT", "/v1/acl/token", {"Description": "Ada", "Policies": [{"Name": "global-management"}]}
    )
    for server in site.cluster.servers:
        server.ok("GET", "/v1/catalog/nodes?consistent")  # it has applied the token then
    return token


@pytest.mark.parametrize("way", ["follower", "agent", "proxy", "rewriting-proxy"])
def test_a_user_signs_in_edits_and_signs_out(site, tab, way):
    base, secret = site.urls[way], new_token(site)["SecretID"]
    site.ok("PUT", "/v1/kv/a/b", b"old")
    visit(tab, f"{base}/ui/keys?key=a/b")
    expect(tab.locator("h1")).to_have_text("Permission denied")
    sign_in(tab, f" {secret} ")
    expect(tab.locator("#account")).to_contain_text("Ada")
    tab.get_by_label("Value").fill(f'"{way}"')
    tab.get_by_role("button", name="Save").click()
    expect(tab.locator("#toasts")).to_contain_text("Saved")
    assert site.ok("GET", "/v1/kv/a/b?raw") == way

    (cookie,) = tab.context.cookies()
    assert (cookie["httpOnly"], cookie["sameSite"], cookie["secure"]) == (True, "Strict", way != "agent")
    assert cookie["path"] == urlsplit(base).path + "/v1"
    assert secret not in str(tab.context.storage_state())

    second = tab.context.new_page()
    visit(second, f"{base}/ui/peers")  # only the leader answers this
    expect(second.locator("main")).to_contain_text("This cluster has no peer")
    tab.get_by_role("button", name="Sign out").click()
    expect(tab.locator("h1")).to_have_text("Permission denied")
    expect(second.locator("main")).to_contain_text("needs peering:read")
    assert tab.context.cookies() == []


def test_expired_session_prompts_sign_in_and_jwt_login_works(site, tab):
    config = {
        "BoundAudiences": ["*"],
        "JWTValidationPubKeys": [tokens.public_pem("p256")],
        "BoundIssuer": "idp",
        "JWTSupportedAlgs": ["ES256"],
    }
    site.ok("PUT", "/v1/acl/auth-method", {"Name": "sso", "Type": "jwt", "Config": config})
    site.ok("PUT", "/v1/acl/binding-rule", {"AuthMethod": "sso", "BindType": "service", "BindName": "web"})
    token = new_token(site)
    visit(tab, f"{site.urls['agent']}/ui/node?name=a1")
    sign_in(tab, token["SecretID"])
    site.ok("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    expect(tab.locator("main")).to_contain_text("Your session is no longer valid")
    expect(tab.get_by_role("button", name="Sign out")).to_be_visible()

    tab.get_by_label("Token").fill(tokens.token({"iat": 1, "exp": 2**32}))
    tab.keyboard.press("Enter")
    expect(tab.locator("main form")).to_contain_text("a JWT and an auth method")
    assert_accessible(tab)
    tab.get_by_label("Auth method").fill("sso")
    tab.keyboard.press("Enter")
    expect(tab.locator("h1")).to_have_text("a1")
    assert len(tab.context.cookies()) == 1


@pytest.mark.parametrize("way", ["follower", "agent", "proxy"])
def test_csrf_from_another_port_is_refused(site, tab, way):
    base = site.urls[way]
    visit(tab, f"{base}/ui/nodes")
    sign_in(tab, TOKEN)
    tab.goto(f"{base.rpartition(':')[0]}:{site.other if way == 'agent' else site.other_tls}/")
    target = f"{base}/v1/connect/intentions"
    tab.locator("form").evaluate("(form, action) => { form.action = action }", target)
    with tab.expect_response(target) as sent:
        tab.get_by_role("button").click()
    assert "weft-session" in sent.value.request.all_headers()["cookie"], "SameSite lets the cookie pass"
    assert sent.value.status == 403
    expect(tab.locator("body")).to_contain_text("another origin")


def test_cross_site_link_keeps_user_signed_in(site, tab):
    visit(tab, site.urls["proxy"])
    sign_in(tab, TOKEN)
    tab.goto(f"http://127.0.0.1:{site.other}/")
    tab.locator("a").evaluate("(a, href) => { a.href = href }", f"{site.urls['proxy']}/ui/node?name=s1")
    tab.locator("a").click()
    wait_until_drawn(tab)
    expect(tab.locator("h1")).to_have_text("s1")
