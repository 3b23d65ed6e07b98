"""`weft login` with an auth method of the type oidc, at a mock provider."""

import asyncio
import json
import socket
from types import SimpleNamespace
from urllib.parse import parse_qs, urlencode, urlsplit

import pytest
from structlog.testing import capture_logs

from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.identity.mock_oidc import MockProvider
from tests.support.processes import free_port
from tests.support.waiting import until
from weft_cli.client import oidc_flows, oidc_listener
from weft_cli.commands import login
from weft_cli.program import run

pytestmark = pytest.mark.real_time


class Desk:
    """A user's machine. Its clock moves only when the command sleeps."""

    def __init__(self, registry, provider, capsys):
        self.registry, self.provider, self._capsys = registry, provider, capsys
        self.port, self.browser, self.opened = free_port(), ["browser"], []
        self.pauses, self.poll_errors = [], []

    def sleep(self, seconds):
        self.pauses.append(seconds)
        if self.poll_errors:
            error = self.poll_errors.pop(0)
            self.provider.forced = {"/token": (503, {})} if error == "outage" else {}
            self.provider.device_error = error

    async def weft(self, *arguments):
        code = await asyncio.to_thread(run, [*arguments, "--http-addr", self.registry.client.url("")])
        told = self._capsys.readouterr()
        return SimpleNamespace(code=code, out=told.out, err=told.err)

    async def begin(self, *flags):
        """Returns the running command, and the parameters of the provider's redirect."""
        command = asyncio.ensure_future(self.weft("login", *flags))
        await until(lambda: self.opened or command.done())
        assert self.opened, command.result()
        self.auth_url = self.opened.pop()
        return command, {name.lower(): it for name, it in self.provider.authorize(self.auth_url).items()}

    async def redirect(self, query, path="/oidc/callback"):
        url = f"http://127.0.0.1:{self.port}{path}?{urlencode(query)}"
        async with self.registry.client.http.get(url) as page:
            return page.status, await page.text()

    async def add_method(self, name):
        method = {"Name": name, "Type": "oidc", "MaxTokenTTL": "1h", "Config": self.provider.config()}
        await self.registry.told("PUT", "/v1/acl/auth-method", method)

    async def is_logged_in(self):
        return (await self.weft("kv", "put", "a", "1")).code == 0


@pytest.fixture
async def desk(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("WEFT_LOGIN_FILE", str(tmp_path / "login.json"))
    provider = await MockProvider(tmp_path).start()
    async with guarded_registry() as registry:
        desk = Desk(registry, provider, capsys)
        clock = SimpleNamespace(sleep=desk.sleep, monotonic=lambda: sum(desk.pauses))
        monkeypatch.setattr(oidc_flows, "time", clock)
        monkeypatch.setattr(oidc_flows, "open_in_browser", lambda _, url: desk.opened.append(url))
        monkeypatch.setattr(login, "find_browser", lambda: desk.browser)
        monkeypatch.setattr(login, "LISTEN_DEFAULT", ("localhost", desk.port))
        await desk.add_method("corp")
        await registry.told("PUT", "/v1/acl/policy", {"Name": "kv", "Rules": 'key "a" { policy = "write" }'})
        rule = {"BindType": "policy", "BindName": "kv", "Selector": '"ops" in list.groups'}
        desk.rule = await registry.told("PUT", "/v1/acl/binding-rule", rule | {"AuthMethod": "corp"})
        with capture_logs():  # or the registry's log mixes with the command's output
            capsys.readouterr()
            yield desk
    await provider.stop()


async def test_browser_sign_in_saves_a_token_and_shows_no_secret(desk):
    command, query = await desk.begin("--format", "json", "--meta", "host=vm1")
    assert await desk.redirect(query) == (200, oidc_listener.SUCCEEDED)
    told = await command
    redirect_uri = parse_qs(urlsplit(desk.auth_url).query)["redirect_uri"]
    assert redirect_uri == [f"http://localhost:{desk.port}/oidc/callback"]
    assert desk.auth_url in told.err
    token = await desk.registry.told("GET", f"/v1/acl/token/{json.loads(told.out)['AccessorID']}")
    assert token["Description"].endswith("host=vm1")
    assert not any(it in told.out + told.err for it in (query["code"], token["SecretID"]))
    assert await desk.is_logged_in()


async def test_stray_requests_do_not_end_the_sign_in(desk):
    command, query = await desk.begin()
    strays = query | {"state": "ü"}, {"code": "x"}, {"error": "access_denied"}, {"state": query["state"]}
    for stray in strays:
        assert await desk.redirect(stray) == (400, oidc_listener.STRAY)
    assert await desk.redirect(query, "/favicon.ico") == (400, oidc_listener.STRAY)
    with socket.create_connection(("127.0.0.1", desk.port)):  # a browser's spare connection
        await desk.redirect(query)
        assert (await command).code == 0


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"error": "access_denied", "error_description": "No\x1b[2J"}, "provider refused: access_denied: No"),
        ({"error": "invalid_scope"}, "correct the auth method's OIDCScopes"),
        ({"code": "another"}, "refuses the code"),
        ({"iss": "https://other.example"}, "from the issuer 'https://other.example'"),
    ],
)
async def test_failed_redirect_is_reported_in_terminal_and_browser(desk, changes, cause):
    command, query = await desk.begin()
    assert await desk.redirect(query | changes) == (200, oidc_listener.FAILED)
    told = await command
    assert told.code == 1
    assert cause in told.err.splitlines()[-1]
    assert "\x1b" not in told.err
    assert not await desk.is_logged_in()


async def test_refusal_names_the_failed_rule_after_many_groups(desk):
    desk.provider.userinfo["groups"] = [f"group-{it}" for it in range(60)]
    command, query = await desk.begin()
    await desk.redirect(query)
    refusal = (await command).err.splitlines()[-1]
    assert "group-0" in refusal
    assert refusal.endswith(f"rule {desk.rule['ID']} does not match")


async def test_browser_that_never_returns_ends_the_command_and_frees_the_port(desk, monkeypatch):
    monkeypatch.setattr(oidc_flows, "BROWSER_WAIT_S", 0)
    for _ in range(2):
        assert "the browser did not return" in (await desk.weft("login")).err


async def test_taken_port_names_the_alternatives(desk):
    with socket.create_server(("127.0.0.1", desk.port)):
        told = await desk.weft("login")
    assert (told.code, desk.opened) == (1, [])
    assert f"cannot listen on localhost:{desk.port}" in told.err and "--device" in told.err


async def test_listen_address_selects_the_code_flow_without_a_browser(desk, monkeypatch):
    monkeypatch.setattr(oidc_flows, "say", lambda *lines, err: desk.opened.append(lines[-1].strip()))
    desk.browser, desk.port = [], free_port()
    command, query = await desk.begin("--type=oidc", f"--oidc-callback-listen-addr=localhost:{desk.port}")
    await desk.redirect(query)
    assert (await command).code == 0


@pytest.mark.parametrize(("browser", "flags"), [([], ()), (["browser"], ("--device",))])
async def test_device_flow_polls_slows_down_and_outlasts_an_outage(desk, browser, flags):
    desk.browser, desk.provider.device = browser, {"interval": 2}
    desk.poll_errors = ["authorization_pending", "slow_down", "outage", "outage", ""]
    told = await desk.weft("login", *flags)
    assert (told.code, desk.pauses, desk.opened) == (0, [2, 2, 7, 7, 7], [])
    assert f"enter the code ABCD-EFGH:\n  {desk.provider.url}/device\n" in told.err
    assert told.err.count("warning: sign-in check failed") == 1
    assert await desk.is_logged_in()


@pytest.mark.parametrize(
    ("error", "cause", "polls"),
    [("access_denied", "denied at the provider", 1), ("authorization_pending", "ABCD-EFGH expired", 3)],
)
async def test_device_flow_ends_when_denied_or_expired(desk, error, cause, polls):
    desk.provider.device, desk.provider.device_error = {"expires_in": 18}, error
    told = await desk.weft("login", "--device")
    assert (told.code, len(desk.pauses)) == (1, polls)
    assert cause in told.err.splitlines()[-1]


async def test_provider_without_device_flow_points_to_the_help(desk):
    await desk.registry.told("DELETE", "/v1/acl/auth-method/corp")
    desk.browser, desk.provider.discovery = [], {"device_authorization_endpoint": None}
    await desk.add_method("corp")
    told = await desk.weft("login")
    assert "offers no device flow" in told.err and "weft login --help" in told.err


async def test_usage_errors_name_the_remedy(desk):
    await desk.add_method("lab")
    for flags, remedy in {
        "": "specify --method, one of: corp, lab",
        "--method other": "add --bearer-token-file, or choose one of: corp, lab",
        "--bearer-token-file -": "Missing option '--method'",
        "--method corp --type jwt": "Missing option '--bearer-token-file'",
        "--method corp --device --bearer-token-file -": "takes no bearer token",
        "--device --oidc-callback-listen-addr localhost:8550": "not both",
        "--oidc-callback-listen-addr 0.0.0.0:8550": "must be a loopback address",
    }.items():
        told = await desk.weft("login", *flags.split())
        assert told.code == 2 and remedy in told.err, flags


def test_address_that_is_not_http_is_never_opened(fake, capsys):
    fake.answers([{"Name": "corp"}], "/v1/internal/ui/oidc-auth-methods")
    fake.answers({"AuthURL": "file:///tmp/page?state=1"})
    assert run(["login", "--oidc-callback-listen-addr", f"127.0.0.1:{free_port()}"]) == 1
    assert "is not http(s)" in capsys.readouterr().err


async def sign_in(desk):
    command, query = await desk.begin()
    await desk.redirect(query)
    return await command


async def test_login_and_logout_warn_of_a_variable_that_overrides_the_saved_token(desk, monkeypatch):
    assert "warning" not in (await sign_in(desk)).err
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "of-last-week")
    assert "later commands still use the token of CONSUL_HTTP_TOKEN" in (await sign_in(desk)).err
    assert "your login" not in (await desk.weft("kv", "put", "a", "1")).err
    assert "your saved login stays valid" in (await desk.weft("logout")).err
    monkeypatch.delenv("CONSUL_HTTP_TOKEN")
    assert await desk.is_logged_in()
    assert (await desk.weft("logout")).err == ""


async def test_operator_finds_a_person_by_name_who_is_then_told_to_log_in_again(desk):
    await sign_in(desk)
    listed = await desk.weft("acl", "token", "list", "--token", MANAGEMENT)
    assert f"ada@example.com (ada at {desk.provider.url})" in listed.out
    delete = "acl", "token", "delete", "--token", MANAGEMENT, "--subject"
    assert "shows after the name" in (await desk.weft(*delete, "ada@example.com")).err
    assert (await desk.weft(*delete, "ada")).code == 0
    assert "expired or was revoked: use `weft login`" in (await desk.weft("kv", "put", "a", "1")).err
