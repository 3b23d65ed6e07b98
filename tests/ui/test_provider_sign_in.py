"""Chromium and `weft login` sign in at a real provider: at an agent, at a follower and behind nginx."""

import json
import re
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import pytest
from playwright.sync_api import expect

from tests.support.forking import WEFT
from tests.support.identity.pki import self_signed_pem
from tests.support.other_programs import oidc_provider
from tests.support.plugins import external_programs
from tests.support.processes import Child, Processes, free_port, wait_for_port
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import HANG_S, eventually
from tests.ui.browser import assert_accessible, checked_tab, visit
from weft_cli.program import run

pytestmark = [pytest.mark.peer("oidc-provider"), pytest.mark.peer("nginx")]
WAYS = ("agent", "follower", "nginx")
NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{
        listen 127.0.0.1:{port} ssl; ssl_certificate nginx.pem; ssl_certificate_key nginx-key.pem;
        proxy_set_header Host $http_host;
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
        location / {{ proxy_pass http://{agent}; }}
        location /removed/ {{ proxy_pass http://{agent}/; }}
    }}
}}
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """nginx is at `localhost` and the provider at 127.0.0.1, so its redirect comes from another site."""
    folder, port, listen = tmp_path_factory.mktemp("site"), free_port(), f"localhost:{free_port()}"
    public = f"https://localhost:{port}"
    proxied = {"nginx": public, "kept-path": f"{public}/kept", "removed-path": f"{public}/removed"}
    with (
        running_servers(folder, 2) as cluster,
        running_agents(cluster, 1, *(f"--ui-origin={it}" for it in proxied.values())) as (agent,),
        Processes(folder) as processes,
    ):
        for name, pem in zip(("nginx.pem", "nginx-key.pem"), self_signed_pem(), strict=True):
            (folder / name).write_bytes(pem)
        (folder / "nginx.conf").write_text(NGINX.format(port=port, agent=agent.told["http"]))
        nginx = [external_programs.require("nginx"), "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
        wait_for_port(processes.start("nginx", nginx), port)
        (follower,) = cluster.followers()
        urls = {"agent": f"http://{agent.told['http']}", "follower": f"https://{follower.told['https']}"}
        urls |= proxied
        roots = folder / "roots.pem"
        roots.write_text("".join((folder / it).read_text() for it in ("nginx.pem", "weft-server-ca.pem")))
        callback = f"http://{listen}/oidc/callback"
        redirects = [callback, *(f"{it}/ui/oidc/callback" for it in urls.values())]
        with oidc_provider.on_loopback(folder, redirects).running(folder) as provider:
            method = {"Name": "corp", "Type": "oidc", "DisplayName": "Example Corp", "MaxTokenTTL": "1h"}
            agent.ok("PUT", "/v1/acl/auth-method", method | {"Config": provider.method_config()})
            rule = {"BindType": "policy", "BindName": "global-management", "AuthMethod": "corp"}
            agent.ok("PUT", "/v1/acl/binding-rule", rule | {"Selector": "platform in list.groups"})
            agent.ok("PUT", "/v1/kv/motto", b"hello")
            for server in cluster.servers:
                server.ok("GET", "/v1/catalog/nodes?consistent")  # it has applied the writes then
            yield SimpleNamespace(
                urls=urls,
                roots=roots,
                listen=listen,
                callback=callback,
                provider=provider,
                agent=agent,
                follower=follower,
            )


@pytest.fixture
def tab(browser):
    with checked_tab(browser, ignore_https_errors=True) as page:
        yield page


def long(*ways):
    return [pytest.param(it, marks=pytest.mark.long) for it in ways]


def enter_password(tab, user="ada"):
    tab.get_by_label("User").fill(user)
    tab.get_by_label("Password").fill(oidc_provider.PASSWORD)
    tab.get_by_role("button", name="Continue").click()


def leave_for_provider(tab):
    tab.get_by_role("button", name="Sign in with Example Corp").click()
    expect(tab.locator("h1")).to_have_text("Example Corp")


def session_cookies(tab):
    return [it for it in tab.context.cookies() if it["name"].startswith("weft-session")]


def logins(site):
    return [it for it in site.agent.ok("GET", "/v1/acl/tokens?consistent") if it.get("AuthMethod") == "corp"]


@pytest.mark.parametrize("way", ["removed-path", *long(*WAYS, "kept-path")])
def test_ui_signs_in_returns_to_its_page_and_signs_out(site, tab, way):
    page, before = f"{site.urls[way]}/ui/keys?key=motto", logins(site)
    visit(tab, page)
    leave_for_provider(tab)
    enter_password(tab)
    expect(tab.get_by_label("Value")).to_have_value("hello")
    assert tab.url == page
    expect(tab.locator("#account")).to_contain_text(f"ada at {site.provider.issuer}")
    (token,) = (it for it in logins(site) if it not in before)
    assert (token["Login"]["Issuer"], token["Login"]["Subject"]) == (site.provider.issuer, "ada")
    tab.get_by_role("button", name="Sign out").click()
    expect(tab.locator("h1")).to_have_text("Permission denied")
    eventually(lambda: logins(site) == before, "the token is revoked")


@pytest.mark.long
def test_ui_shows_why_a_sign_in_failed_and_offers_another(site, tab):
    visit(tab, f"{site.urls['agent']}/ui/keys?key=motto")
    leave_for_provider(tab)
    tab.get_by_role("button", name="Cancel").click()
    expect(tab.locator("main")).to_contain_text("refused: access_denied: The user cancelled")
    leave_for_provider(tab)
    enter_password(tab, "bob")
    expect(tab.locator("main")).to_contain_text(
        re.compile(r"list.groups=\['sales'\]; rule \S+ does not match")
    )
    expect(tab.get_by_role("button", name="Sign in with Example Corp")).to_be_visible()
    assert_accessible(tab)
    assert not session_cookies(tab)


def test_ui_ignores_the_redirect_of_a_sign_in_that_began_elsewhere(site, tab):
    base = site.urls["agent"]
    visit(tab, f"{base}/ui/keys?key=motto")
    leave_for_provider(tab)
    tab.goto(site.provider.sign_in(auth_url(site, f"{base}/ui/oidc/callback")))
    expect(tab.locator("main")).to_contain_text("did not begin in this tab")
    assert tab.url == f"{base}/ui/"
    assert not session_cookies(tab)


@pytest.mark.long
def test_ui_at_an_unlisted_address_names_the_address_to_allow(site, tab):
    base = site.urls["agent"].replace("127.0.0.1", "localhost")
    visit(tab, f"{base}/ui/nodes")
    tab.locator("#account").get_by_role("button", name="Sign in").click()
    tab.locator("dialog").get_by_role("button", name="Sign in with Example Corp").click()
    expect(tab.locator("dialog")).to_contain_text(f"'{base}/ui/oidc/callback' is not allowed")


class Login:
    """A running `weft login`."""

    def __init__(self, site, folder, way, *flags):
        self._log, self._sink = folder / f"{way}.log", folder / f"{way}.token"
        self._address = "--http-addr", site.urls[way], "--ca-file", str(site.roots)
        command = [*WEFT, "login", *self._address, "--token-sink-file", str(self._sink), *flags]
        self._process = Child(command, self._log)

    def printed_url(self):
        found = eventually(
            lambda: re.search(r"^  (https://\S+)\n", self._log.read_text(), re.M) or self._process.exit_code,
            "an address",
        )
        assert isinstance(found, re.Match), self._log.read_text()
        return found[1]

    def assert_token_works(self):
        assert self._process.wait(HANG_S) == 0, self._log.read_text()
        assert run(["kv", "get", "motto", *self._address, "--token-file", str(self._sink)]) == 0


@pytest.fixture
def desktop(tmp_path, monkeypatch):
    """Returns the file to which the desktop's browser writes the address that it should open."""
    for name in "SSH_CONNECTION", "SSH_TTY":
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.setenv("BROWSER", f"""sh -c 'echo "$0" >> {tmp_path}/opened'""")
    (tmp_path / "opened").touch()
    return tmp_path / "opened"


@pytest.mark.parametrize("way", ["follower", *long("agent", "nginx")])
def test_cli_signs_in_with_the_browser(site, tab, way, desktop, tmp_path):
    login = Login(site, tmp_path, way, "--oidc-callback-listen-addr", site.listen)
    url = login.printed_url()
    eventually(lambda: desktop.read_text() == f"{url}\n", "the browser opens")
    tab.goto(url)
    enter_password(tab)
    expect(tab.locator("body")).to_contain_text("You are signed in to Weft")
    login.assert_token_works()


@pytest.mark.long
def test_cli_over_ssh_signs_in_by_the_device_flow(site, browser, tmp_path, monkeypatch):
    monkeypatch.setenv("SSH_TTY", "/dev/pts/0")
    waiting = [Login(site, tmp_path, way) for way in WAYS]  # together, as each waits 5 s before it polls
    for login in waiting:
        with checked_tab(browser, ignore_https_errors=True) as phone:
            phone.goto(login.printed_url())
            phone.get_by_role("button", name="Confirm").click()
            enter_password(phone)
            expect(phone.locator("h1")).to_have_text("The device is signed in")
    for login in waiting:
        login.assert_token_works()


def post(process, step, **fields):
    body = {"AuthMethod": "corp", "ClientNonce": "of-this-client"} | fields
    status, _, text = process.call("POST", f"/v1/acl/oidc/{step}", body, token="")
    return status, text.decode()


def auth_url(site, redirect_uri=""):
    status, text = post(site.agent, "auth-url", RedirectURI=redirect_uri or site.callback)
    assert status == 200, text
    return json.loads(text)["AuthURL"]


def redirect_of(site, user="ada"):
    """Signs in at the provider. Returns the redirect's parameters, as fields of the callback."""
    query = urlsplit(site.provider.sign_in(auth_url(site), user)).query
    return {name.title(): it for name, it in parse_qsl(query)}


def assert_refused(site, cause, fields):
    before = logins(site)
    status, text = post(site.follower, "callback", **fields)
    assert status == 403 and cause in text, (status, text)
    assert logins(site) == before


def test_replayed_code_is_refused(site):
    redirect = redirect_of(site)
    assert post(site.agent, "callback", **redirect)[0] == 200
    assert_refused(site, "completed already", redirect)
    assert_refused(site, "refuses the code", redirect_of(site) | {"Code": redirect["Code"]})


def test_wrong_state_client_nonce_or_issuer_of_the_redirect_is_refused(site):
    redirect = redirect_of(site)
    assert_refused(site, "state", redirect | {"State": redirect["State"][::-1]})
    assert_refused(site, "ClientNonce is not", redirect | {"ClientNonce": "of-another-client"})
    assert_refused(site, "from the issuer", redirect | {"Iss": "https://other.example"})
    assert_refused(site, "lacks the parameter iss", redirect | {"Iss": ""})
    assert_refused(site, "refuses the code", redirect | {"State": redirect_of(site)["State"]})  # by PKCE


@pytest.mark.parametrize("claim", ["issuer", "audience", "nonce"])
def test_id_token_with_a_wrong_claim_is_refused(site, claim):
    assert_refused(site, claim, redirect_of(site, f"wrong-{claim}"))


def test_foreign_redirect_address_is_refused(site):
    for uri in (
        "https://other.example/oidc/callback",
        f"{site.callback}/..",
        "http://localhost.example/oidc/callback",
    ):
        status, text = post(site.agent, "auth-url", RedirectURI=uri)
        assert status == 400 and "is not allowed" in text, uri
