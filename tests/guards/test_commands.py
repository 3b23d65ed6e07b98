"""What writes, checks and doctor say about guards, through an agent."""

import asyncio
import json

import pytest

from tests.guards.draws import CHECK, CLIENTS, JWT
from tests.registry.agent.sync.relayed_agent import site
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
from tests.support.control_plane.changes import default, entry, intentions
from tests.support.data_plane.ingress import answering, definition, gateway, listener, route, rule
from weft_cli.program import run

OPEN, STRICT = listener(9080), listener(9443, "shop", Name="strict", TLS=CLIENTS)
TO_WEST = entry("resolver", Failover={"*": {"Targets": [{"Peer": "west"}]}})
GET, POST = ({"Action": "allow", "HTTP": {"Methods": [it]}} for it in ("GET", "POST"))
NO_ADMIN = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
MESH, RAW_PATHS = {"Kind": "mesh"}, {"InsecureDisablePathNormalization": True}
SITE = rule(), rule("/admin", **JWT)


def permitting(*permissions):
    return entry("intentions", Sources=[{"Name": "web", "Permissions": permissions}])


def checking(**more):
    return entry("defaults", ExtAuthz=CHECK["ExtAuthz"] | more)


@pytest.fixture
async def weft(tmp_path, command_output):
    async def command(*words, code=0):
        """A word may be an entry."""
        files = {at: tmp_path / f"{at}.json" for at, it in enumerate(words) if isinstance(it, dict)}
        for at, file in files.items():
            file.write_text(json.dumps(words[at]))
        arguments = [str(files.get(at, it)) for at, it in enumerate(words)]
        command_output.readouterr()
        result = await asyncio.to_thread(run, [*arguments, "--http-addr", it.process.http])
        said = "".join(command_output.readouterr())
        assert result == code, said
        return said

    async with site(tmp_path) as it:
        await it.server.put("/v1/agent/service/register", definition("orders", http=80, admin=90))
        await command("config", "write", PROVIDER, gateway(OPEN, STRICT))
        yield command


@pytest.mark.parametrize(
    ("strict", "lax", "words"),
    [
        (checking(), checking(FailureModeAllow=True), "weakens or replaces the authorizer auth for orders"),
        (checking(), checking(AllowedResponseHeaders=[]), "weakens or replaces the authorizer"),
        (entry("intentions", JWT=asks(role="a")), entry("intentions", **JWT), "weakens or replaces the JWT"),
        (permitting(GET), permitting(GET, POST), "the permissions of web => orders"),
        (permitting(NO_ADMIN, GET), permitting(GET, NO_ADMIN), "the permissions of web => orders"),
        (
            *(permitting({"Action": "allow", "HTTP": {"PathPrefix": it}}) for it in ("/a/b", "/a")),
            "the permissions",
        ),
        (
            *(permitting({"Action": "deny", "HTTP": {"PathPrefix": it}}, GET) for it in ("/a", "/a/b")),
            "the permissions",
        ),
        (
            *({"Kind": "egress", "Name": "global", "DefaultAllow": it} for it in (False, True)),
            "egress allow-list",
        ),
        (intentions(web="deny"), intentions(jobs="allow"), "removes the deny of web => orders"),
        (default("deny"), default("audit"), "removes the default deny for * → *"),
        (PROVIDER | {"Audiences": ["a"]}, PROVIDER | {"Audiences": ["a", "b"]}, "with its new Audiences"),
        (
            PROVIDER | {"Audiences": ["a"]},
            PROVIDER | {"Audiences": ["*"], "Meta": {"a": "b"}},
            "with its new Audiences",
        ),
        (PROVIDER | {"Forwarding": {"HeaderName": "x-a"}}, PROVIDER | {"Forwarding": None}, "their own x-a"),
        (MESH, MESH | {"HTTP": {"Incoming": {"RequestNormalization": RAW_PATHS}}}, "/a/../admin"),
        (route(rule(), rule("/admin", **JWT)), route(rule()), "(idp) for edge:9080/admin, edge:9443/admin"),
        (
            route(rule(), answering("/a", DirectResponse={"StatusCode": 403})),
            route(rule()),
            "fixed answer 403",
        ),
        (
            route(rule(), Parents=[{"Name": "edge", "SectionName": "strict"}]),
            route(rule()),
            "client certificate requirement for edge:9080/ → web",
        ),
    ],
)
async def test_loosening_access_restriction_warns_but_tightening_does_not(weft, strict, lax, words):
    await weft("config", "write", lax)
    assert "warning: this" not in await weft("config", "write", strict)
    assert words in await weft("plan", lax, "--accept", "drift", code=1)
    assert words in await weft("config", "undo", "4")


async def test_prune_reports_removed_ext_authz(weft):
    await weft("apply", "--owner", "a", checking())
    await weft("apply", "--owner", "a", PROVIDER)
    assert "removes the authorizer auth" in await weft("apply", "--owner", "a", "--prune", PROVIDER)


async def test_new_allow_intention_prints_note_not_warning(weft):
    await weft("config", "write", default("deny"))
    said = await weft("apply", intentions(orders="allow"))
    assert "This allows orders → orders." in said and "Warnings" not in said


async def test_undoing_intention_keeps_jwt_requirement_added_later(weft):
    await weft("intention", "create", "web", "orders")
    await weft("config", "write", intentions(web="allow") | JWT)
    await weft("config", "undo", "3")
    stored = json.loads(await weft("config", "read", "service-intentions", "orders"))
    assert (stored["Sources"], stored["JWT"]) == ([], {"Providers": [{"Name": "idp"}]})
    assert "orders" in await weft("config", "list", "service-intentions")
    await weft("config", "write", "--cas", "--modify-index", stored["ModifyIndex"], stored)


@pytest.mark.parametrize("destination", ["orders", "*"])
async def test_only_default_deny_warns_that_redirect_to_peer_bypasses_it(weft, destination):
    way = "leads to orders@west, where the default does not deny"
    await weft("config", "write", TO_WEST)
    assert way not in await weft("config", "write", default("deny"))
    assert way not in await weft("intention", "check", "web", "orders", code=2)
    await weft("config", "write", entry("resolver", Redirect={"Peer": "west"}))
    assert way in await weft("intention", "check", "web", "orders", code=2)
    assert way not in await weft("intention", "create", "--deny", "web", destination)
    assert way not in await weft("intention", "check", "web", "orders", code=2)


async def test_audit_mode_and_unknown_port_are_reported_by_cli_and_doctor(weft):
    misspelt, audit = "no instance of orders has a port admn (its ports: admin, http)", "audit mode lets"
    assert misspelt in await weft("config", "write", entry("defaults", Ports=[{"Name": "admn", **CHECK}]))
    await weft("intention", "audit")
    assert audit in await weft("intention", "list")
    said = await weft("doctor", code=1)
    assert misspelt in said and audit in said


async def test_write_warns_about_ineffective_settings(weft):
    config = {"local_request_timeout_ms": 5, "connect_timeout_ms": 5, "local_idle_timeout_ms": 5}
    said = await weft("config", "write", {"Kind": "proxy-defaults", "Name": "global", "Config": config})
    assert [it for it in config if it in said] == ["local_idle_timeout_ms"]
    service = {"Name": "web", "Port": 1, "Connect": {"SidecarService": {"Proxy": {"Config": config}}}}
    assert "Proxy.Config.local_idle_timeout_ms: has no effect" in await weft("services", "register", service)
    assert "has no effect on port 9080" in await weft("config", "write", gateway(OPEN, TLS=CLIENTS), code=1)


@pytest.mark.parametrize(
    ("dead", "words"),
    [
        (route(rule(), rule(**JWT)), "the earlier rule for / lets requests bypass the JWT"),
        (
            route(*SITE, rule() | {"Matches": [{"Path": {"Match": "regex", "Value": "/.*[.]json"}}]}),
            "of edge:9080/admin",
        ),
        (route(*SITE, Parents=[{"Name": "edge", "SectionName": "typo"}]), "check SectionName"),
    ],
)
async def test_config_write_warns_when_access_restriction_is_bypassed(weft, dead, words):
    await weft("config", "write", entry("resolver", "alias", Redirect={"Service": "orders"}))
    assert words in await weft("config", "write", dead)


@pytest.mark.parametrize(
    ("dead", "words"),
    [
        (permitting(GET | JWT, GET), "JWT: is optional"),
        (entry("intentions", "alias", **JWT), "redirected to orders"),
    ],
)
async def test_config_write_refuses_a_jwt_requirement_without_effect(weft, dead, words):
    await weft("config", "write", entry("resolver", "alias", Redirect={"Service": "orders"}))
    assert words in await weft("config", "write", dead, code=1)


async def test_route_rule_without_jwt_on_other_path_causes_no_warning(weft):
    await weft("config", "write", route(SITE[1]))
    assert "JWT" not in await weft("config", "write", route(SITE[1], rule("/health")))


async def test_audit_mode_warns_that_it_ends_a_default_deny(weft):
    await weft("config", "write", default("deny"))
    assert (await weft("intention", "audit")).count("warning: this removes the default deny") == 1
