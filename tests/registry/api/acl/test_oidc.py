"""Sign-in by an auth method of the type oidc, at a mock provider."""

import asyncio
import json
from datetime import datetime
from urllib.parse import parse_qsl, urlsplit

import pytest
from structlog.testing import capture_logs

from registry.audit.settings import AuditSettings
from registry.catalog import snapshot
from registry.identity import provider_checks
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.oidc_registry import CLIENT_FIELDS, METHOD, running_provider, running_site
from tests.support.identity import tokens
from tests.support.identity.mock_oidc import CLIENT, DISCOVERY, REDIRECT, SECRET
from tests.support.identity.tokens import encode_jwt
from tests.support.real_processes.logs import json_lines
from tests.support.waiting import until


@pytest.fixture
async def site(tmp_path):
    audit = AuditSettings(tmp_path / "audit.log")
    async with running_provider(tmp_path) as provider, running_site(provider, audit=audit) as site:
        await site.set_up()
        yield site


def refusal(answer, status=403):
    assert answer[0] == status, answer
    assert "\n" not in answer[1]
    return answer[1]


async def test_code_flow_gives_a_token_by_the_claims_of_id_token_and_userinfo(site, tmp_path):
    redirect = site.provider.authorize(await site.auth_url(Meta={"host": "vm1"}))
    status, token = await site.post("callback", **redirect)
    assert status == 200, token
    assert [it["Name"] for it in token["Roles"]] == ["ops"]
    assert token["Login"] == {
        "Issuer": site.provider.url,
        "Subject": "ada",
        "Name": "ada@example.com",
        "BindingRules": [site.rule],
    }
    assert token["Description"] == "token created via OIDC login: host=vm1"
    assert token["ExpirationTime"]
    assert await site.told("POST", "/v1/acl/logout", token=token["SecretID"]) is True
    (line,) = (it for it in json_lines(tmp_path / "audit.log") if "/oidc/" in str(it))
    assert "subject=ada" in str(line)


async def test_auth_url_has_scopes_and_acr_values_and_stores_nothing(site):
    await site.update(OIDCScopes=["email", "openid", "groups"], OIDCACRValues=["mfa", "hwk"])
    site.provider.requests.clear()
    site.provider.discovery = {"authorization_endpoint": f"{site.provider.url}/authorize?p=policy"}
    before = site.client.registry.log.view().index
    urls = await asyncio.gather(*(site.auth_url() for _ in range(20)))
    queries = [dict(parse_qsl(urlsplit(it).query)) for it in urls]
    wanted = {"p": "policy", "scope": "openid email groups", "acr_values": "mfa hwk", "client_id": CLIENT}
    assert queries[0].items() >= (wanted | {"response_type": "code"}).items()
    assert len({it[name] for it in queries for name in ("state", "nonce", "code_challenge")}) == 60
    assert (site.client.registry.log.view().index, len(site.provider.requests)) == (before, 1)


async def test_id_token_must_have_a_requested_acr(site):
    await site.update(OIDCACRValues=["mfa", "hwk"])
    for site.provider.claims in {}, {"acr": "password"}:
        assert "not one of the OIDCACRValues" in refusal(await site.sign_in())
    site.provider.claims = {"acr": "hwk"}
    assert (await site.sign_in())[0] == 200


async def test_state_gives_one_token_even_with_a_fresh_code_after_logout(site):
    url = await site.auth_url()
    redirects = [site.provider.authorize(url) for _ in range(4)]
    answers = sorted(await asyncio.gather(*(site.post("callback", **it) for it in redirects[:3])))
    assert [it[0] for it in answers] == [200, 403, 403]
    await site.told("POST", "/v1/acl/logout", token=answers[0][1]["SecretID"])
    asked = len(site.provider.requests)
    for redirect in redirects[0], redirects[3]:
        assert "completed already" in refusal(await site.post("callback", **redirect))
    assert len(site.provider.requests) == asked


async def test_code_of_another_sign_in_is_refused(site):
    stolen = site.provider.authorize(await site.auth_url())["Code"]
    assert "invalid_grant" in refusal(await site.sign_in(Code=stolen))


async def test_wrong_callback_never_reaches_the_provider(site):
    other = {"Name": "other", "Type": "oidc", "Config": site.provider.config()}
    await site.told("PUT", "/v1/acl/auth-method", other)
    site.provider.discovery = {"authorization_response_iss_parameter_supported": True}
    state = site.provider.authorize(await site.auth_url())["State"]
    for changes, cause in (
        *(({"State": it}, "the state is not from") for it in ("", "A", "é", state[:-4], state + "AAAA")),
        ({"AuthMethod": "other"}, "the state is not from"),
        ({"AuthMethod": "absent"}, "ACL not found"),
        ({"ClientNonce": ""}, "ClientNonce"),
        ({"Iss": "https://evil.example"}, "from the issuer 'https://evil.example'"),
        ({"Iss": ""}, "lacks the parameter iss"),
    ):
        assert cause in refusal(await site.sign_in(**changes))
    assert "the other flow" in refusal(await site.post("device-token", State=state))
    assert "Code:" in refusal(await site.sign_in(Code=""), 400)
    assert site.provider.count("/token") == 0
    assert (await site.sign_in(Iss=None))[0] == 200, "Consul's client does not pass it on"


async def test_invalid_id_token_is_refused(site):
    for claims, cause in (
        ({"iss": "https://evil.example"}, "the ID token is from another issuer"),
        ({"aud": "another"}, "audience is 'another'"),
        ({"aud": None}, "audience"),
        ({"aud": [CLIENT, "another"]}, "azp"),
        ({"azp": "another"}, "azp"),
        ({"nonce": "another"}, "nonce"),
        ({"nonce": None}, "nonce"),
        ({"exp": 1}, "has expired"),
        ({"exp": None}, "exp and sub"),
        ({"sub": ""}, "exp and sub"),
        ({"sub": "eve"}, "another subject"),
    ):
        site.provider.claims = claims
        assert cause in refusal(await site.sign_in()), claims
    site.provider.claims = {"aud": [CLIENT, "another"], "azp": CLIENT}
    assert (await site.sign_in())[0] == 200
    for site.provider.sign, cause in (
        (lambda it: encode_jwt(it, None, "none"), "algorithm 'none'"),
        (lambda it: encode_jwt(it, SECRET * 2, "HS256"), "algorithm 'HS256'"),
        (lambda it: tokens.token(it, by="other"), "not signed"),
    ):
        assert cause in refusal(await site.sign_in())
    site.provider.sign = tokens.token
    await site.update(BoundAudiences=["third"])
    assert "another audience" in refusal(await site.sign_in())


async def test_id_token_is_no_bearer_token(site):
    assert (await site.sign_in())[0] == 200
    for path in "/v1/acl/login", "/v1/ui-session":
        body = {"AuthMethod": "corp", "BearerToken": site.provider.id_token}
        assert "takes no bearer token" in refusal(await site.call("POST", path, body, ""), 400)


async def test_foreign_redirect_is_refused(site):
    answer = await site.post("auth-url", RedirectURI="https://evil.example/")
    assert "'https://evil.example/' is not allowed" in refusal(answer, 400)
    url = await site.auth_url(RedirectURI=REDIRECT.replace("8550", "49152"))
    assert (await site.post("callback", **site.provider.authorize(url)))[0] == 200


async def test_refusal_names_the_claims_and_why_each_rule_failed(site, tmp_path):
    site.provider.userinfo["groups"] = ["sales"]
    dangling, unmapped = await site.bind("", "absent"), await site.bind('value.team == "a"')
    with capture_logs() as logs:
        text = refusal(await site.sign_in())
    for part in (
        "claims received: aud, email, exp, groups, iat, iss, nonce, sub",
        "value.email='ada@example.com', list.groups=['sales']",
        f"rule {site.rule} does not match",
        f"rule {dangling} matches, but its role does not exist",
        f"rule {unmapped} reads value.team, which the auth method does not map",
    ):
        assert part in text
    (line,) = (it for it in logs if it["event"] == "OIDC sign-in failed")
    assert line["selectors"][site.rule] == '"ops" in list.groups'
    assert '"ops"' not in text, "the user may not read binding rules"
    await until(lambda: site.rule + " does not" in (tmp_path / "audit.log").read_text(), "it is audited")


async def test_failed_userinfo_does_not_make_a_negated_selector_match(site):
    await site.bind('"contractors" not in list.groups')
    site.provider.forced["/userinfo"] = 503, {}
    assert "503" in refusal(await site.sign_in(), 502)
    site.provider.claims = {"groups": ["staff"]}
    assert (await site.sign_in())[0] == 200, "the ID token has every mapped claim"


async def test_web_ui_lists_the_methods_and_signs_in(site):
    method = {
        "Name": "ci",
        "Type": "jwt",
        "Config": {"BoundAudiences": ["*"], "JWTValidationPubKeys": [tokens.public_pem("p256")]},
    }
    await site.told("PUT", "/v1/acl/auth-method", method)
    assert "has the type jwt" in refusal(await site.post("auth-url", AuthMethod="ci"), 400)
    listed = await site.told("GET", "/v1/internal/ui/oidc-auth-methods", token="")
    assert listed == [{"Name": "corp", "DisplayName": "Corp"}]
    redirect = site.provider.authorize(await site.auth_url())
    _, headers, body = await site.client.call("POST", "/v1/ui-session", CLIENT_FIELDS | redirect)
    session = {"X_Weft_Session": json.loads(body)["Key"], "Cookie": headers["Set-Cookie"].partition(";")[0]}
    assert b"ada" in (await site.client.call("GET", "/v1/acl/token/self", **session))[2]
    await site.client.call("DELETE", "/v1/ui-session", **session)
    assert await site.told("GET", "/v1/acl/tokens?authmethod=corp") == []


async def test_device_flow_waits_slows_down_and_gives_one_token(site):
    status, grant = await site.post("device-auth")
    state = grant.pop("State")
    assert grant == {
        "UserCode": "ABCD-EFGH",
        "VerificationURI": f"{site.provider.url}/device",
        "VerificationURIComplete": "",
        "ExpiresIn": 300,
        "Interval": 5,
    }
    for site.provider.device_error in "authorization_pending", "slow_down":
        assert await site.post("device-token", State=state) == (202, {"Status": site.provider.device_error})
    for site.provider.device_error, cause in ("access_denied", "denied at"), ("expired_token", "has expired"):
        assert cause in refusal(await site.post("device-token", State=state))
    site.provider.device_error = ""
    assert "ClientNonce" in refusal(await site.post("device-token", State=state, ClientNonce="another"))
    assert "the other flow" in refusal(await site.post("callback", State=state, Code="any"))
    status, token = await site.post("device-token", State=state)
    assert (status, token["Login"]["Subject"]) == (200, "ada")
    assert "completed already" in refusal(await site.post("device-token", State=state))


async def test_device_signs_in_as_a_public_client_if_the_provider_refuses_the_secret(site):
    site.provider.secret = "another"
    assert "got <hidden>'); check OIDCClientID" in refusal(await site.post("device-auth"), 502)
    site.provider.has_public_devices = True
    state = (await site.post("device-auth"))[1]["State"]
    assert (await site.post("device-token", State=state))[0] == 202
    site.provider.device_error = ""
    assert (await site.post("device-token", State=state))[0] == 200


async def test_provider_with_few_features_works(site):
    site.provider.claims = {"groups": ["ops"]}
    site.provider.discovery = {
        "token_endpoint_auth_methods_supported": ["client_secret_post"],
        "userinfo_endpoint": None,
        "device_authorization_endpoint": None,
    }
    assert (await site.sign_in(Iss=""))[0] == 200
    assert not any(authorization for *_, authorization in site.provider.requests)
    assert "offers no device flow" in refusal(await site.post("device-auth"), 400)


async def test_flood_is_limited_and_spares_other_clients_and_successes(site):
    async def attempt(client, **changes):
        body = CLIENT_FIELDS | site.provider.authorize(await site.auth_url()) | changes
        return (await site.client.call("POST", "/v1/acl/oidc/callback", body, X_Forwarded_For=client))[0]

    statuses = await asyncio.gather(*(attempt("192.0.2.1", Code="junk") for _ in range(40)))
    assert set(statuses) == {403, 429}
    assert site.provider.count("/token") == statuses.count(403)
    assert [await attempt("192.0.2.2") for _ in range(18)] == [200] * 18


async def test_hung_provider_holds_up_nothing_else(site):
    site.provider.forced[DISCOVERY] = None
    with capture_logs() as logs:
        waiting = asyncio.gather(*(site.post("auth-url", RedirectURI=REDIRECT) for _ in range(5)))
        await until(lambda: site.provider.requests, "the provider is asked")
        assert await site.told("PUT", "/v1/kv/a", b"1") is True
        site.provider.hang_up()
        (text,) = {refusal(it, 502) for it in await waiting}
    assert text.startswith(f"the identity provider {site.provider.url} failed: ")
    assert len(site.provider.requests) == sum("OIDC" in it["event"] for it in logs) == 1


async def test_client_secret_is_never_shown_or_stored(site, tmp_path):
    site.provider.secret = "another"
    with capture_logs() as logs:
        await site.update(VerboseOIDCLogging=True)
        error = refusal(await site.sign_in(), 502)
        site.provider.secret = SECRET
        assert (await site.sign_in())[0] == 200
    assert "'invalid_client: got <hidden>'); check OIDCClientID" in error
    read = await site.told("GET", METHOD)
    assert read["Config"] == site.provider.config(VerboseOIDCLogging=True, OIDCClientSecret="<hidden>")
    stored = b"".join(snapshot.encode(site.client.registry.log.view()))
    assert "s3cret" not in f"{stored} {logs} {(tmp_path / 'audit.log').read_text()}"
    assert [it["claims"]["groups"] for it in logs if "claims" in it] == [["ops"]]
    assert site.provider.id_token not in str(logs)


async def test_update_keeps_the_secret_only_for_the_same_provider(site):
    await site.told("PUT", METHOD, await site.told("GET", METHOD))
    assert (await site.update(OIDCClientSecret=None))[0] == 200
    assert (await site.sign_in())[0] == 200
    for changes in (
        {"OIDCDiscoveryURL": f"{site.provider.url}/b"},
        {"OIDCDiscoveryCACert": ""},
        {"OIDCClientID": "b"},
    ):
        for secret in "", "<hidden>":
            assert "specify the secret again" in refusal(
                await site.update(OIDCClientSecret=secret, **changes), 400
            )
    copy = await site.told("GET", METHOD) | {"Name": "copy"}
    assert "specify the real secret" in refusal(await site.call("PUT", "/v1/acl/auth-method", copy), 400)


async def test_person_with_an_opaque_subject_is_named_in_the_token_and_the_audit_log(site, tmp_path):
    site.provider.claims = {"sub": "8b0d", "preferred_username": "ada"}
    site.provider.userinfo["sub"] = "8b0d"
    token = (await site.sign_in())[1]
    updated = await site.told("PUT", f"/v1/acl/token/{token['AccessorID']}", token)
    assert (updated["Login"]["Name"], updated["Login"]["Subject"]) == ("ada", "8b0d")
    assert await site.told("GET", "/v1/acl/tokens?subject=ada") == [], "people may choose their names"
    await site.told("POST", "/v1/acl/logout", token=token["SecretID"])
    lines = {it["resource"]: it for it in json_lines(tmp_path / "audit.log")}
    assert "login_name=ada" in lines["/v1/acl/oidc/callback"]["subjects"]
    assert lines["/v1/acl/logout"]["actor"] == f"ada (8b0d at {site.provider.url})"


async def test_person_in_a_thousand_groups_signs_in(site):
    groups = ["ops", *(f"department-of-long-names-{it}" for it in range(1023))]
    site.provider.claims = {"groups": groups}
    assert (await site.sign_in())[0] == 200
    groups.append("one-more")
    assert "for list.groups has 1025 values, and the limit is 1024" in refusal(await site.sign_in())
    groups *= 2
    assert "its id_token has over 65536 characters" in refusal(await site.sign_in(), 502)


async def test_tokens_expire_unless_the_method_asks_for_no_end(site):
    async def write(**fields):
        return await site.told("PUT", METHOD, {"Config": site.provider.config()} | fields)

    async def life_h():
        row = (await site.sign_in())[1]
        ends, begins = (
            datetime.fromisoformat(row.get(name, row["CreateTime"]))
            for name in ("ExpirationTime", "CreateTime")
        )
        return round((ends - begins).total_seconds() / 3600)

    await site.told("DELETE", METHOD)
    method = {"Name": "corp", "Type": "oidc", "Config": site.provider.config()}
    shown = await site.told("PUT", "/v1/acl/auth-method", method)
    await site.bind("")
    assert "MaxTokenTTL" not in shown, "OpenTofu would plan to remove it"
    assert shown["DefaultTokenTTL"] == "8h0m0s"
    assert await life_h() == 8
    for fields, expected in (shown, 8), ({"MaxTokenTTL": ""}, 8), ({"MaxTokenTTL": "0s"}, 0), ({}, 0):
        await write(**fields)
        assert await life_h() == expected


async def test_write_and_doctor_warn_of_a_failing_provider_although_logins_have_its_keys(site, monkeypatch):
    monkeypatch.setattr(provider_checks, "TIMEOUT_S", 60)

    async def warnings(**changes):
        body = {"MaxTokenTTL": "1h", "Config": site.provider.config()} | changes
        _, headers, _ = await site.client.call("PUT", METHOD, body, X_Consul_Token=MANAGEMENT)
        written = json.loads(headers.get("X-Weft-Warnings", "[]"))
        assert [it["Text"] for it in await site.told("GET", "/v1/mesh/ignored?logins")] == written
        return " ".join(written)

    assert (await site.sign_in())[0] == 200
    assert await warnings() == ""
    assert "never expires" in await warnings(MaxTokenTTL="0s")
    assert "trust its root" in await warnings(Config=site.provider.config(OIDCDiscoveryCACert=""))
    site.provider.discovery = {"issuer": "https://other.example"}
    assert "write it as 'https://other.example'" in await warnings()
    site.provider.forced[DISCOVERY] = 503, {}
    assert "status is 503" in await warnings()
    asked = len(site.provider.requests)
    await site.call("GET", "/v1/mesh/ignored?logins", None, "")
    assert len(site.provider.requests) == asked, "strangers cannot make the server call the provider"
    site.provider.forced[DISCOVERY] = None
    monkeypatch.setattr(provider_checks, "TIMEOUT_S", 0)
    assert "gave this server no keys" in await warnings()


async def test_usual_mistakes_of_a_set_up_name_their_remedy(site):
    whole = await site.update(OIDCDiscoveryURL=site.provider.url + DISCOVERY)
    assert f"must be the issuer; remove {DISCOVERY}" in refusal(whole, 400)
    rule = {"AuthMethod": "corp", "BindType": "role", "BindName": "ops", "Selector": "/ops in list.groups"}
    assert "double quotes" in refusal(await site.call("PUT", "/v1/acl/binding-rule", rule), 400)
    site.provider.forced["/device_authorization"] = 400, {"error": "invalid_scope"}
    assert "OIDCScopes" in refusal(await site.post("device-auth"))


async def test_groups_that_were_too_many_to_send_are_named_in_the_refusal(site):
    site.provider.claims = {"groups": None, "_claim_names": {"roles": "src1"}}
    site.provider.userinfo = {"sub": "ada", "_claim_names": {"groups": "src1"}}
    assert "reads list.groups, which the provider left out" in refusal(await site.sign_in())
