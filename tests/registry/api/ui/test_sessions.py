"""Sessions of browsers at one server. tests/ui/test_sessions.py adds Chromium, agents and a proxy."""

import asyncio
import json
import os

import pytest

from ca.sealing import OperatorKey
from registry.acl.browser_sessions import BrowserSession, SessionCipher, SessionParts
from registry.audit.settings import AuditSettings
from registry.catalog.tables.ui_sessions import SIGN_OUTS, SIGN_OUTS_MAX
from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from registry.ui.settings import UiSettings, parse_public_address
from tests.support.control_plane.registry import running_registry
from tests.support.identity import tokens
from tests.support.real_processes.logs import json_lines
from tests.support.real_processes.servers import TOKEN

PATH = "/v1/ui-session"


@pytest.fixture
async def client(tmp_path):
    """The default token may do everything, so a request that falls back to it stands out."""
    ui = UiSettings(addresses=(parse_public_address("https://ops.example/weft"),))
    acl, audit = AclSettings(management=ManagementToken(TOKEN)), AuditSettings(tmp_path / "audit.log")
    async with running_registry(acl=acl, audit=audit, ui=ui) as found:
        await found.put(f"/v1/agent/token/default?token={TOKEN}", {"Token": TOKEN})
        yield found


async def sign_in(client, **proof):
    status, headers, body = await client.call("POST", PATH, proof)
    assert status == 200, body
    return {"X_Weft_Session": json.loads(body)["Key"], "Cookie": headers["Set-Cookie"].partition(";")[0]}


async def write(client, **headers):
    return (await client.call("PUT", "/v1/kv/a", b"", **headers))[0]


async def test_session_requires_both_header_and_cookie(client):
    session, other = await sign_in(client, Token=TOKEN), await sign_in(client, Token=TOKEN)
    key, cookie = session.values()
    assert await write(client, X_Weft_Session=key, Cookie=f'x={{"a b; {cookie}; {other["Cookie"]}') == 200
    assert await write(client, Cookie=cookie) == 403
    assert await write(client, X_Weft_Session="none") == 403
    name = cookie.partition("=")[0]
    for value in ("", "A", "é", "A" * 5000, other["Cookie"].partition("=")[2]):
        assert await write(client, X_Weft_Session=key, Cookie=f"{name}={value}") == 401
    assert await write(client, Cookie="another=application") == 200


async def test_session_cannot_reveal_its_token_or_create_new_session(client):
    session = await sign_in(client, Token=TOKEN)
    assert (
        json.loads((await client.call("GET", "/v1/acl/token/self", **session))[2])["SecretID"] == "<hidden>"
    )
    joined = SessionParts(session["X_Weft_Session"], session["Cookie"].partition("=")[2]).token
    assert (await client.call("POST", PATH, {"Token": joined}))[0] == 403


async def test_a_session_ends_after_eight_hours(client, monkeypatch):
    session, authenticator = await sign_in(client, Token=TOKEN), client.registry.authenticator
    now_ms = authenticator._now_ms()
    monkeypatch.setattr(authenticator, "_now_ms", lambda: now_ms + 479 * 60_000)
    assert await write(client, **session) == 200
    monkeypatch.setattr(authenticator, "_now_ms", lambda: now_ms + 480 * 60_000)
    assert await write(client, **session) == 401
    assert "Max-Age=0" in (await client.call("DELETE", PATH, **session))[1]["Set-Cookie"]


async def test_sign_out_invalidates_copies_of_session_but_not_other_sessions(client):
    copy, other = await sign_in(client, Token=TOKEN), await sign_in(client, Token=TOKEN)
    joined = SessionParts(copy["X_Weft_Session"], copy["Cookie"].partition("=")[2]).token
    assert (await client.call("DELETE", PATH, **copy))[0] == 200
    assert (await write(client, **copy), await write(client, X_Consul_Token=joined)) == (401, 403)
    assert await write(client, **other) == 200


async def test_sign_out_list_overflow_does_not_reactivate_sessions(client):
    sessions = [await sign_in(client, Token=TOKEN) for _ in range(SIGN_OUTS_MAX + 5)]
    for session in reversed(sessions):
        await client.call("DELETE", PATH, **session)
    assert len(client.registry.log.view()[SIGN_OUTS]) == SIGN_OUTS_MAX
    assert {await write(client, **it) for it in sessions} == {401}
    assert await write(client, **await sign_in(client, Token=TOKEN)) == 200


async def test_sign_out_revokes_only_a_token_that_the_sign_in_created(client):
    config = {
        "BoundAudiences": ["*"],
        "JWTValidationPubKeys": [tokens.public_pem("p256")],
        "BoundIssuer": "idp",
        "JWTSupportedAlgs": ["ES256"],
    }
    await client.put("/v1/acl/auth-method", {"Name": "sso", "Type": "jwt", "Config": config})
    await client.put("/v1/acl/binding-rule", {"AuthMethod": "sso", "BindType": "service", "BindName": "web"})
    proof = {"AuthMethod": "sso", "BearerToken": tokens.token({"iat": 1, "exp": 2**32, "groups": "g" * 6000})}
    by_jwt = await sign_in(client, **proof)
    (created,) = await client.get("/v1/acl/tokens?authmethod=sso")
    assert created["ExpirationTime"] and len(by_jwt["Cookie"]) < 200

    await client.call("DELETE", PATH, **await sign_in(client, Token=created["SecretID"]))
    assert (await client.call("GET", PATH, **by_jwt))[0] == 200
    await client.call("DELETE", PATH, **by_jwt)
    assert (await client.call("GET", PATH, **by_jwt))[0] == 401
    assert await client.get("/v1/acl/tokens?authmethod=sso") == []


async def test_a_sign_in_never_uses_the_default_token(client):
    for proof, expected in (({}, 400), ({"Token": ""}, 400), ({"Token": 1}, 400), ({"Token": "wrong"}, 403)):
        status, headers, _ = await client.call("POST", PATH, proof)
        assert (status, headers.get("Set-Cookie")) == (expected, None)


async def test_reverse_proxy_origin_is_allowed_but_gets_no_default_token(client):
    session = await sign_in(client, Token=TOKEN)
    assert await write(client, Host="ops.example") == 403
    assert await write(client, Host="ops.example", Authorization=f"Bearer {TOKEN}") == 200
    assert await write(client, Host="ops.example", Origin="https://ops.example", **session) == 200
    assert await write(client, Host="ops.example", Origin="https://ops.example:8443", **session) == 403
    assert await write(client, Host="other.example", **session) == 403


async def test_sign_in_and_sign_out_are_audited_with_accessor_id(client, tmp_path):
    await client.call("DELETE", PATH, **await sign_in(client, Token=TOKEN))
    lines = [it for it in json_lines(tmp_path / "audit.log") if PATH in str(it)]
    assert [it["accessor_id"] for it in lines] == [ManagementToken(TOKEN).accessor_id] * 2


async def test_latin_1_header_from_reverse_proxy_is_accepted(client):
    reader, writer = await asyncio.open_connection(*client.registry.http.split(":"))
    writer.write(b"GET /weft/v1/ui-session HTTP/1.0\r\nHost: ops.example\r\nX-User: Ren\xe9\r\n\r\n")
    answer = await reader.read()
    writer.close()
    assert b" 200 OK" in answer


def test_a_session_survives_a_change_of_the_operator_key():
    old, new = OperatorKey(b"o" * 32), OperatorKey(b"n" * 32)
    session = BrowserSession("secret", ends_ms=1)
    halves = SessionCipher([old]).seal(session, os.urandom)
    assert SessionCipher([new, old]).open(halves, 0) == session
    assert SessionCipher([new]).open(halves, 0) is None
