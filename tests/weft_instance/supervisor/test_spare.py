"""A supervisor's requests go on with its credential once the registry no longer knows its token."""

from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from weft.api_client.client import ApiClient, ApiError
from weft.kernel import codes
from weft.kernel.codes import Code, Coded
from weft.kernel.errors import EnvironmentProblem
from weft_instance.discovery.relay import Relay, Sender
from weft_instance.supervisor import live_settings
from weft_instance.supervisor.instance import Instance, Registration, Upstream

UNKNOWN = ApiError(403, "ACL not found", Coded(Code.TOKEN_UNKNOWN))
DENIED = ApiError(403, "Permission denied", Coded(Code.PERMISSION_DENIED))


@pytest.fixture
def refusals():
    return {}


@pytest.fixture
def sent():
    return []


@pytest.fixture
def api(monkeypatch, refusals, sent):
    def send(client, _method, _target, _body, secret):
        sent.append(secret or client.token)
        if refusal := refusals.get(sent[-1]):
            raise refusal
        return b"true"

    monkeypatch.setattr(ApiClient, "_send", send)
    client = ApiClient("127.0.0.1:1", "token")
    client.spare.secret = "credential"
    return client


def test_credential_takes_over_in_every_copy_until_the_token_works_again(api, refusals, sent):
    refusals["token"] = UNKNOWN
    assert api.fresh_copy(1).get("/") and api.get("/")
    assert sent == ["token", "credential", "credential"]
    assert (api.token, api.environment()["WEFT_HTTP_TOKEN"]) == ("token", "credential")

    refusals["credential"] = refusals.pop("token")
    assert api.get("/") and api.get("/")
    assert sent[3:] == ["credential", "token", "token"]


def test_token_that_lacks_a_right_is_not_replaced(api, refusals, sent):
    refusals["token"] = DENIED
    with pytest.raises(ApiError):
        api.get("/")
    assert sent == ["token"]


@pytest.mark.parametrize("is_in_use", [False, True])
def test_error_of_the_token_counts_if_both_are_refused(api, refusals, sent, is_in_use):
    refusals |= {"token": UNKNOWN, "credential": DENIED}
    api.spare.is_in_use = is_in_use
    with pytest.raises(ApiError, match="ACL not found"):
        api.get("/")
    assert sorted(sent) == ["credential", "token"]


def test_new_token_is_judged_alone(api, refusals):
    refusals["new"] = UNKNOWN
    with pytest.raises(ApiError):
        api.with_token("new").get("/")


async def test_update_that_fails_is_taken_back_by_the_credential(api, refusals, sent, monkeypatch):
    monkeypatch.setattr(live_settings, "UPDATE_S", 0)
    monkeypatch.setattr(live_settings, "listener_problem", lambda *_: "the port is taken")
    running = Instance("web", "web")
    registration = Registration(api, running)
    registration.hold(Mock(secret="credential"))
    wanted = Instance("web", "web", upstreams=(Upstream("db", 5432),))
    settings = live_settings.LiveSettings(registration, AsyncMock(), None, lambda *_: (wanted, None))
    refusals["token"] = UNKNOWN
    with pytest.raises(EnvironmentProblem, match="the port is taken"):
        await settings.apply(Mock(variables={}, token="new"))
    assert (registration.instance, sent[-2:]) == (running, ["new", "credential"])


@pytest.mark.parametrize(("code", "status"), [(Code.TOKEN_UNKNOWN, 200), (Code.PERMISSION_DENIED, 403)])
async def test_view_reads_with_the_credential_too(code, status):
    async def answer(request):
        is_known = request.headers["X-Consul-Token"] == "credential"
        return web.Response() if is_known else web.Response(status=403, headers={codes.HEADER: code.value})

    application = web.Application()
    application.router.add_get("/", answer)
    async with TestServer(application) as server:
        relay = Relay(str(server.make_url("")), None)
        try:
            assert (await relay.ask(Sender.with_token("token", "credential"), "GET", "/")).status == status
        finally:
            await relay.close()
