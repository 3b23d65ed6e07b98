"""A machine runs the services on its list, and an instance owns its access: at an agent and at a server."""

import json
from types import SimpleNamespace

import pytest

from registry.catalog.cross_table import liveness
from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.members import MEMBERS
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.registrants import REGISTRANTS
from registry.catalog.tables.services import SERVICES
from registry.errors import NoServers
from registry.identity import machine_access
from tests.registry.access.machine_site import REGISTER, WEB
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.refusals import id_in
from tests.support.waiting import until
from weft.identity.credential import Credential, secret_digest
from weft.kernel.files import write_private
from weft.kernel.saver import saver_of
from weft.protocol.machines import KEY_FILE, REFUSAL_FILE, local_secret

ELSEWHERE = {"X_Forwarded_For": "192.0.2.1"}
pytestmark = pytest.mark.invariant("machine")
at_agent = pytest.mark.parametrize("site", ["agent"], indirect=True)
at_server = pytest.mark.parametrize("site", ["server"], indirect=True)


async def test_local_secret_runs_its_service_only_while_the_list_names_it(site):
    secret = await site.secret("web")
    status, text = await site.machine.call("PUT", REGISTER, WEB, secret)
    assert (status, text.endswith(f"weft machine add {site.node} web")) == (403, True)

    assert (await site.change(Add=["web"]))["Changed"]
    assert not (await site.change(Add=["web"]))["Changed"]
    await site.forget_tokens()
    credential = await site.deploy(secret)
    assert site.accepts(credential) and await site.reports(secret)
    assert await site.machine.told("GET", "/v1/health/service/consul", token=secret)
    own = await site.machine.told("GET", f"/v1/acl/token/self?token={secret}", token="")
    assert (own["SecretID"], own["Runs"]["Services"]) == ("<hidden>", ["web"])

    assert (await site.change(Remove=["web"]))["Revoked"] == [f"dc1/{site.node}/web"]
    await site.forget_tokens()
    assert not (site.accepts(credential) or await site.reports(secret) or site.instances())
    if site.machine is not site.server:  # its supervisor cleans up
        await site.machine.told("PUT", "/v1/agent/service/deregister/web", token=secret)


async def test_revoked_secret_stays_dead_when_its_service_returns(site, asks_for_renewal):
    await site.change(Add=["web", "orders"])
    of_orders = await site.secret("orders")
    revoked = []
    for _ in range(2):
        revoked.append(await site.secret("web"))
        await site.deploy(revoked[-1])
        await site.change(Remove=["web"])
        await site.change(Add=["web"])
    await site.forget_tokens()
    assert await asks_for_renewal(revoked[-1])
    assert not any([await site.runs(secret) for secret in revoked])

    credential = await site.deploy(await site.secret("web"))
    for secret in revoked:
        for request in (
            ("PUT", f"{REGISTER}?credential", WEB),
            ("PUT", "/v1/agent/check/pass/service:web"),
            ("PUT", "/v1/agent/service/deregister/web"),
            ("GET", "/v1/health/service/web"),
        ):
            assert (await site.machine.call(*request, token=secret))[0] == 403, request
    assert site.accepts(credential) and await site.runs(of_orders, "orders")
    forged = revoked[0].rpartition(":")[2]
    assert not await site.runs(f"{(await site.secret('web')).rpartition(':')[0]}:{forged}")


@pytest.mark.parametrize("query", ["", "?revive-secrets"])
async def test_restore_revives_no_local_secret(site, query):
    await site.change(Add=["web"])
    revoked = await site.secret("web")
    await site.deploy(revoked)
    archive = await site.snapshot()
    await site.change(Remove=["web"])
    await site.change(Add=["web"])
    current = await site.secret("web")
    if query:
        query += "&accept=" + id_in((await site.server.call("PUT", f"/v1/snapshot{query}", archive))[-1])
    await site.server.told("PUT", f"/v1/snapshot{query}", archive)
    assert (await site.runs(revoked), await site.runs(current)) == (False, True)


@pytest.mark.parametrize("event", ["removed", "replaced", "unlisted"])
@at_server
async def test_machine_that_joins_again_with_its_key_gets_no_revoked_secret_back(site, event):
    async def is_accepted():
        secret = site.machine.client.registry._tokens.joined_token
        return secret and (await site.server.call("GET", "/v1/acl/token/self", token=secret))[0] == 200

    async def join(folder, *services):
        wish = {"Node": "vm1", "Services": services}
        token = (await site.server.told("PUT", "/v1/join-token", wish))["Token"]
        site.folder = home / folder
        await site.start_agent(join_token=token)
        await until(is_accepted, "it has joined")

    home = site.folder
    await join("first", "web")
    revoked = await site.secret("web")
    assert await site.runs(revoked)
    await site.agents.aclose()
    if event == "removed":
        await site.server.told("DELETE", "/v1/operator/agent/vm1")
    elif event == "replaced":
        await join("second", "web")
        assert not await site.runs(revoked)
    else:
        await join("second")
    await join("first", "web")
    assert (await site.runs(revoked), await site.runs(await site.secret("web"))) == (False, True)


async def test_removal_names_the_token_with_which_an_instance_returns(site):
    await site.change(Add=["web"])
    token = await site.person()
    await site.deploy(token["SecretID"])
    assert (await site.change(Remove=["web"]))["WorkingTokens"] == [token["AccessorID"]]


@at_agent
async def test_new_key_is_on_the_disk_once_its_file_is_named(site, monkeypatch):
    await site.secret("web")
    (site.folder / "agent" / KEY_FILE).unlink()
    queued = []

    async def flush():
        write_private(*queued.pop())

    saver = SimpleNamespace(save=lambda *file: queued.append(file), flush=flush)  # it never writes unasked
    monkeypatch.setattr(machine_access, "saver_of", lambda _: saver)
    await site.start_agent()
    assert await site.secret("web")


@pytest.fixture
def asks_for_renewal(site, monkeypatch):
    """Tries to register with a token, and returns whether the machine has then called on systemd."""
    runtime_dir = site.folder / "run"
    runtime_dir.mkdir()
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(runtime_dir))

    async def asks(token):
        (runtime_dir / REFUSAL_FILE).unlink(missing_ok=True)
        await site.machine.call("PUT", REGISTER, WEB, token)
        await saver_of(runtime_dir).flush()
        return (runtime_dir / REFUSAL_FILE).exists()

    return asks


async def test_secret_of_a_lost_key_starts_a_renewal_after_each_pause(site, asks_for_renewal, monkeypatch):
    await site.change(Add=["web"])
    for token in (await site.secret("web"), await site.secret("unlisted"), "a deleted token"):
        assert not await asks_for_renewal(token)
    outdated = local_secret("a lost key", "web")
    monkeypatch.setattr(machine_access, "RENEWAL_PAUSE_S", 3600.0)
    assert [await asks_for_renewal(outdated) for _ in range(2)] == [True, False]
    monkeypatch.setattr(machine_access, "RENEWAL_PAUSE_S", 0.0)
    assert await asks_for_renewal(outdated)


async def test_local_secret_gives_no_other_identity_and_changes_no_rule(site):
    await site.change(Add=["web", "orders"])
    await site.server.told("PUT", "/v1/catalog/register", {"Node": "other", "Address": "192.0.2.9"})
    secret = await site.secret("web")
    proxy = {"Kind": "connect-proxy", "Port": 1}
    refused = [
        ("PUT", REGISTER, {"Name": "orders"}),
        ("PUT", REGISTER, {"Name": "web", "Kind": "mesh-gateway", "Port": 1}),
        ("PUT", REGISTER, {"Name": "web", "Kind": "ingress-gateway"}),
        ("PUT", REGISTER, {"Name": "web", **proxy, "Proxy": {"DestinationServiceName": "orders"}}),
        ("PUT", REGISTER, {"Name": "orders", **proxy, "Proxy": {"DestinationServiceName": "web"}}),
        (
            "PUT",
            "/v1/catalog/register",
            {"Node": "other", "SkipNodeUpdate": True, "Service": {"Service": "web"}},
        ),
        ("PUT", "/v1/catalog/deregister", {"Node": site.node}),
        ("PUT", "/v1/agent/maintenance?enable=true"),
        ("GET", "/v1/agent/connect/ca/leaf/web"),
        ("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web"}),
        ("DELETE", "/v1/config/service-defaults/web"),
        ("PUT", "/v1/connect/intentions/exact?source=a&destination=web", {"Action": "allow"}),
        ("PUT", "/v1/mesh/canary/abort/web"),
        ("PUT", f"/v1/operator/machine/{site.node}", {"Add": ["billing"]}),
    ]
    for request in refused:
        assert (await site.machine.call(*request, token=secret))[0] == 403, request
    for token in ("", secret.replace(":web:", ":orders:"), local_secret("another machine's key", "web")):
        assert (await site.machine.call("PUT", REGISTER, {"Name": "orders"}, token))[0] == 403
        assert (await site.machine.call("PUT", REGISTER, {"Name": "web"}, token))[0] == 403


async def test_gateway_needs_its_kind_on_the_list(site):
    await site.change(Add=["mesh-gateway/edge"])
    secret = await site.secret("mesh-gateway/edge")
    gateway = {"Name": "edge", "Kind": "mesh-gateway", "Port": 8443}
    await site.machine.told("PUT", f"{REGISTER}?credential", gateway, secret)
    for other in ({"Name": "edge"}, gateway | {"Kind": "ingress-gateway"}, {"Name": "mesh-gateway/edge"}):
        assert (await site.machine.call("PUT", REGISTER, other | {"ID": "x"}, secret))[0] == 403, other


@pytest.mark.parametrize("entry", ["consul", "a b", "*", "", "door/edge", "mesh-gateway/"])
@at_server
async def test_list_takes_only_names(site, entry):
    assert (await site.server.call("PUT", f"/v1/operator/machine/{site.node}", {"Add": [entry]}))[0] == 400
    assert (await site.server.call("PUT", "/v1/join-token", {"Node": "a", "Services": [entry]}))[0] == 400


@at_server
async def test_join_token_gives_its_list_to_a_new_machine_and_not_to_one_that_returns(site, monkeypatch):
    async def lists():
        return {
            row["Node"]: row["Services"] for row in await site.server.told("GET", "/v1/operator/machines")
        }

    async def is_reaped():
        gone = liveness.reap_report(site.state[MEMBERS].get(("vm1",)), suspends_credentials=True)
        await site.server.client.registry._writer.propose(lambda stamp: liveness.report_agents(stamp, [gone]))
        return not len(site.state[MEMBERS])

    wish = {"NodePrefix": "vm", "Reusable": True, "Services": ["web", "orders"]}
    token = (await site.server.told("PUT", "/v1/join-token", wish))["Token"]
    await site.start_agent(join_token=token)
    assert await lists() == {"n1": [], "vm1": ["orders", "web"]}
    secret = await site.secret("web")
    await site.change(Remove=["orders"])

    await site.agents.aclose()
    with monkeypatch.context() as patch:
        patch.setattr(liveness, "may_return", lambda *_: False)
        await until(is_reaped)
    await site.start_agent(join_token=token)
    assert (await lists())["vm1"] == ["web"]
    assert site.accepts(await site.deploy(secret))

    await site.server.told("DELETE", "/v1/operator/agent/vm1")
    assert await lists() == {"n1": []}
    assert (await site.server.call("PUT", "/v1/operator/machine/vm1", {"Add": ["web"]}))[0] == 404


async def test_ended_token_reports_the_health_of_its_instance_and_nothing_else(site):
    token = await site.person()
    secret = token["SecretID"]
    credential = await site.deploy(secret)
    await site.end(token)
    assert site.accepts(credential) and await site.reports(secret) and await site.reports(secret, "warn")

    for request in (
        ("PUT", REGISTER, WEB),
        ("PUT", f"{REGISTER}?credential", WEB),
        ("PUT", "/v1/agent/check/register", {"Name": "more", "ServiceID": "web", "TTL": "1h"}),
        ("PUT", "/v1/agent/service/maintenance/web?enable=true"),
        ("PUT", "/v1/agent/service/deregister/web"),
        ("GET", "/v1/agent/service/web-sidecar-proxy?xds"),
        ("GET", "/v1/agent/connect/ca/leaf/web"),
        ("GET", "/v1/acl/token/self"),
        ("GET", "/v1/health/service/web"),
        ("GET", "/v1/agent/services"),
    ):
        assert await site.machine.call(*request, token=secret) == (403, "ACL not found"), request
    report = ("PUT", "/v1/agent/check/pass/service:web")
    assert (await site.machine.client.call(*report, X_Consul_Token=secret, **ELSEWHERE))[0] == 403


async def test_credential_keeps_its_instance_after_the_tokens_end(site):
    token = await site.person()
    credential = await site.deploy(token["SecretID"])
    secret = credential.secret
    await site.end(token)
    assert await site.reports(secret) and await site.reports(secret, "warn")
    assert await site.machine.told("GET", "/v1/health/service/consul", token=secret)

    proxy = {"LocalServiceAddress": "::1", "Config": {"weft_supervised": True}}
    upstreams = {"Proxy": proxy | {"Upstreams": [{"DestinationName": "db", "LocalBindPort": 5432}]}}
    await site.machine.told("PUT", REGISTER, WEB | {"Connect": {"SidecarService": upstreams}}, secret)
    await site.machine.told(
        "PUT", "/v1/agent/service/maintenance/web-sidecar-proxy?enable=true", token=secret
    )
    await site.sync()
    assert site.state[SERVICES].get((site.node, "web-sidecar-proxy")).proxy.upstreams
    assert site.accepts(credential)

    await site.machine.told("PUT", "/v1/agent/service/deregister/web", token=secret)
    await site.sync()
    await site.forget_tokens()
    assert (await site.machine.call("PUT", REGISTER, WEB, secret))[0] == 403
    assert not len(site.state[REGISTRANTS])


async def test_credential_does_nothing_else(site):
    token = await site.person()
    await site.machine.told("PUT", REGISTER, WEB | {"ID": "web-2"}, token["SecretID"])
    credential = await site.deploy(token["SecretID"])
    await site.server.told("PUT", "/v1/catalog/register", {"Node": "other", "Address": "192.0.2.9"})
    digest = secret_digest(credential.secret).hex()
    own_row = {"Node": site.node, "SkipNodeUpdate": True, "Service": {"Service": "web", "Port": 80}}
    script = {"Name": "script", "ServiceID": "web", "Args": ["true"], "Interval": "1s"}
    for request in (
        ("PUT", f"{REGISTER}?credential", WEB),
        ("PUT", f"{REGISTER}?holds={digest}", WEB),
        ("PUT", "/v1/catalog/register?credential", own_row),
        ("PUT", "/v1/catalog/register", own_row | {"Node": "other"}),
        ("PUT", REGISTER, WEB | {"ID": "web-2"}),
        ("PUT", REGISTER, WEB | {"ID": "web-3"}),
        ("PUT", REGISTER, {"ID": "web", "Name": "orders"}),
        ("PUT", REGISTER, WEB | {"Address": "192.0.2.9"}),
        ("PUT", REGISTER, WEB | {"Port": 81}),
        ("PUT", REGISTER, WEB | {"TaggedAddresses": {"wan": {"Address": "192.0.2.9", "Port": 80}}}),
        ("PUT", REGISTER, WEB | {"Connect": {"SidecarService": {"Port": 1}}}),
        *(
            ("PUT", REGISTER, WEB | {"Connect": {"SidecarService": {"Proxy": proxy}}})
            for proxy in (
                {"LocalServiceAddress": "192.0.2.9"},
                {"LocalServicePort": 22},
                {"Config": {"bind_port": 1}},
                {"Expose": {"Paths": [{"Path": "/", "LocalPathPort": 22, "ListenerPort": 2222}]}},
            )
        ),
        ("PUT", "/v1/agent/check/register", script),
        ("PUT", "/v1/agent/check/pass/service:web-2"),
        ("PUT", "/v1/agent/service/deregister/web-2"),
        ("GET", "/v1/agent/connect/ca/leaf/web"),
        ("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web"}),
        ("PUT", "/v1/kv/key"),
        ("POST", "/v1/acl/logout"),
    ):
        assert (await site.machine.call(*request, token=credential.secret))[0] == 403, request
    own = await site.machine.told("GET", "/v1/acl/token/self", token=credential.secret)
    assert token["AccessorID"] not in json.dumps(own) and site.accepts(credential)


async def test_credential_reads_no_more_than_its_token_could(site):
    rules = 'service_prefix "web" { policy = "write" } node_prefix "" { policy = "read" }'
    credential = await site.deploy(await site.server.secret(rules))
    assert await site.machine.told("GET", "/v1/health/service/web", token=credential.secret)
    assert not await site.machine.told("GET", "/v1/health/service/consul", token=credential.secret)


async def test_replaced_credential_does_nothing(site):
    token = await site.person()
    old = await site.deploy(token["SecretID"])
    await site.deploy(token["SecretID"])
    assert not await site.reports(old.secret)


@at_server
async def test_alias_check_keeps_its_rights_when_the_credential_repeats_it(site):
    token = await site.person()
    definition = WEB | {"Checks": [{"CheckID": "db", "Name": "db", "AliasService": "consul"}]}
    answer = await site.machine.told("PUT", f"{REGISTER}?credential", definition, token["SecretID"])
    await site.machine.told("PUT", REGISTER, definition, answer["Secret"])
    assert site.state[CHECKS].get((site.node, "db")).registered_by == token["AccessorID"]


@at_agent
async def test_agent_forgets_the_token_of_an_instance_that_is_deregistered(site):
    secret = (await site.person())["SecretID"]
    await site.deploy(secret)
    await site.sync()
    tokens = site.machine.client.registry._tokens
    assert tokens.token_for_service("web") == secret
    await site.machine.told("PUT", "/v1/agent/service/deregister/web", token=secret)
    assert tokens.token_for_service("web") != secret


@pytest.mark.parametrize("has_ended", [False, True])
async def test_deletion_revokes_also_after_the_token_has_ended(site, has_ended):
    token = await site.person()
    credential = await site.deploy(token["SecretID"])
    if has_ended:
        await site.end(token)
    await site.delete(token)
    assert not (site.accepts(credential) or site.instances())
    assert not (await site.reports(token["SecretID"]) or await site.reports(credential.secret))
    await site.change(Add=["web"])
    await site.sync()
    assert not site.instances()


async def test_instance_from_elsewhere_ends_with_its_token_even_if_it_is_listed(site):
    await site.change(Add=["web"])
    token = await site.person()
    credential = await site.deploy(token["SecretID"], **ELSEWHERE)
    (held,) = (await site.server.told("GET", f"/v1/acl/holdings?accessor={token['AccessorID']}"))["Tokens"]
    assert held["FromElsewhere"] == [f"dc1/{site.node}/web"]
    await site.end(token)
    assert not (site.accepts(credential) or site.instances())
    await site.sync()
    assert not site.instances()


async def test_deletion_that_keeps_ends_no_instance(site):
    token = await site.person()
    credential = await site.deploy(token["SecretID"], **ELSEWHERE)
    await site.delete(token, "?credentials=keep")
    await site.sync()
    assert site.accepts(credential)


async def register_holding(site, token, secret):
    query = f"?holds={secret_digest(secret).hex()}" if secret else ""
    return (await site.machine.client.call("PUT", REGISTER + query, WEB, X_Consul_Token=token["SecretID"]))[0]


async def test_holder_of_a_credential_hands_it_to_a_new_token(site):
    old = await site.person()
    new = await site.person()
    credential = await site.deploy(old["SecretID"])
    assert await register_holding(site, new, credential.secret) == 200
    await site.delete(old)
    assert site.accepts(credential) and site.instances() == {"web", "web-sidecar-proxy"}
    await site.delete(new)
    assert not (site.accepts(credential) or site.instances())


@pytest.mark.parametrize(("secret", "status"), [("", 200), ("another", 404)])
async def test_registration_by_another_token_does_not_save_a_thiefs_credential(site, secret, status):
    leaked = await site.person()
    credential = await site.deploy(leaked["SecretID"])
    assert await register_holding(site, await site.person(), secret) == status
    await site.sync()
    await site.delete(leaked, "?credentials=revoke")
    assert not site.accepts(credential)


@pytest.mark.parametrize("headers", [{}, ELSEWHERE], ids=["here", "elsewhere"])
async def test_deletion_as_in_consul_leaves_what_holds_no_credential(site, headers):
    token = await site.person()
    secret = token["SecretID"]
    plain = {"Name": "web", "ID": "plain", "Check": {"TTL": "1h", "Status": "passing"}}
    answer = await site.machine.client.call("PUT", REGISTER, plain, X_Consul_Token=secret, **headers)
    assert answer[0] == 200
    credential = await site.deploy(secret, **headers)
    await site.delete(token)
    assert not site.accepts(credential) and site.instances() == {"plain"}
    assert (await site.machine.call("PUT", f"{REGISTER}?credential", plain, secret))[0] == 403

    if site.machine is not site.server:
        await site.start_agent()
    await site.machine.told("PUT", "/v1/agent/check/fail/service:plain")
    await site.sync()
    assert site.instances() == {"plain"}
    assert site.state[CHECKS].get((site.node, "service:plain")).status == "critical"

    (held,) = (await site.server.told("GET", f"/v1/acl/holdings?accessor={token['AccessorID']}"))["Tokens"]
    assert held["Credentials"] == [f"dc1/{site.node}/plain"]
    await site.delete(token, "?credentials=revoke")
    await site.sync()
    assert not site.instances()


async def test_deletion_for_a_leak_ends_what_holds_no_credential(site):
    token = await site.person()
    await site.machine.told("PUT", REGISTER, WEB, token["SecretID"])
    await site.sync()
    await site.delete(token, "?credentials=revoke")
    await site.sync()
    assert not site.instances()


async def test_listed_instance_belongs_to_its_machine(site):
    token = await site.person()
    credential = await site.deploy(token["SecretID"])
    await site.change(Add=["web"])
    (held,) = (await site.server.told("GET", f"/v1/acl/holdings?accessor={token['AccessorID']}"))["Tokens"]
    assert (held["Credentials"], held["Adopted"]) == ([], [f"dc1/{site.node}/web"])
    await site.delete(token)
    assert site.accepts(credential) and await site.reports(token["SecretID"])

    await site.machine.told("PUT", REGISTER, WEB, await site.secret("web"))
    await site.sync()
    await site.forget_tokens()
    assert site.accepts(credential)
    assert not await site.reports(token["SecretID"], "warn")


@at_agent
async def test_new_key_voids_the_local_secrets_and_ends_no_instance(site):
    await site.change(Add=["orders"])
    secret = await site.secret("orders")
    token = await site.person()
    await site.deploy(token["SecretID"])
    await site.sync()
    await site.agents.aclose()
    (site.folder / "agent" / "machine.key").unlink()
    await site.start_agent()
    await site.sync()
    assert (await site.machine.call("PUT", REGISTER, {"Name": "orders"}, secret))[0] == 403
    await site.end(token)
    assert await site.reports(token["SecretID"])


@at_agent
async def test_instance_returns_after_its_agent_and_its_token_have_gone(site):
    token = await site.person()
    credential = await site.deploy(token["SecretID"])
    await site.agents.aclose()
    await site.server.told("DELETE", f"/v1/acl/token/{token['AccessorID']}?credentials=keep")
    await site.server.told("PUT", "/v1/catalog/deregister", {"Node": "vm1"})
    await site.start_agent()
    assert await site.reports(token["SecretID"])
    assert site.accepts(credential)


@at_agent
async def test_instance_reports_in_an_outage_with_a_token_that_its_agent_cannot_check(site, monkeypatch):
    async def no_answer(*_):
        raise NoServers("No known Consul servers")

    token = await site.person()
    other = await site.person()
    credential = await site.deploy(token["SecretID"])
    await site.forget_tokens()
    monkeypatch.setattr(site.machine.client.registry.servers, "request", no_answer)
    statuses = [
        (await site.machine.call("PUT", "/v1/agent/check/pass/service:web", token=secret))[0]
        for secret in (token["SecretID"], credential.secret, other["SecretID"])
    ]
    assert statuses[:2] == [200, 200] and statuses[2] >= 500

    second = {"Name": "web", "ID": "web-2", "Port": 8081}
    status, *_ = await site.machine.call("PUT", "/v1/agent/service/register", second, token["SecretID"])
    assert status >= 500, "the token may be valid, so its holder must try again"


@at_agent
async def test_rebuilt_machine_takes_over_its_node_while_that_still_passes(site):
    """Its own lease keeps the node passing, so waiting for the node to fail would never end."""
    await site.agents.aclose()
    registry = site.server.client.registry
    await registry._writer.propose(
        lambda stamp: liveness.report_agents(stamp, [liveness.alive_report("vm1", None, is_ephemeral=False)])
    )
    _, token = await registry._agents_port.enroller.create_token("vm1", 60_000)
    site.folder /= "rebuilt"
    await site.start_agent(join_token=str(token))
    new_id = site.machine.client.registry.node.id
    await until(lambda: site.state[NODES].get(("vm1",)).id == new_id, "the catalog has the new machine")


@at_agent
async def test_token_of_an_agent_runs_its_list_and_no_other_service(site):
    await site.change(Add=["web"])
    await site.server.told("PUT", "/v1/catalog/register", {"Node": "other", "Address": "192.0.2.9"})
    secret = site.machine.client.registry._tokens.joined_token

    async def status(node, service):
        body = {"Node": node, "SkipNodeUpdate": True, "Service": {"Service": service}}
        return (await site.server.call("PUT", "/v1/catalog/register?credential", body, secret))[0]

    assert [await status("vm1", "web"), await status("vm1", "orders"), await status("other", "web")] == [
        200,
        403,
        403,
    ]


@at_agent
async def test_nobody_but_the_agent_says_that_an_instance_is_local(site):
    await site.change(Add=["web"])
    token = await site.person()
    body = {"Node": "vm1", "SkipNodeUpdate": True, "Service": {"Service": "web"}}
    path = "/v1/catalog/register?credential&registrant=a.b"
    credential = Credential.from_json(
        json.dumps(await site.server.told("PUT", path, body, token["SecretID"]))
    )
    await site.delete(token)
    assert not site.accepts(credential)


@at_server
async def test_plain_row_of_the_catalog_outlives_its_writers_token(site):
    token = await site.server.token('node "db" { policy = "write" } service "db" { policy = "write" }')
    body = {"Node": "db", "Address": "192.0.2.9", "Service": {"Service": "db"}}
    await site.server.told("PUT", "/v1/catalog/register", body, token["SecretID"])
    await site.delete(token)
    assert ("db", "db") in site.state[SERVICES]


async def test_restore_undoes_no_revocation_and_keeps_what_the_operator_has_listed(site):
    await site.change(Add=["orders", "billing"])
    token = await site.person()
    await site.deploy(token["SecretID"])
    await site.sync()
    _, _, archive = await site.server.client.call("GET", "/v1/snapshot", X_Consul_Token=MANAGEMENT)
    await site.change(Remove=["orders"], Add=["later"])
    newer = await site.server.secret('acl = "write"')
    await site.server.told("PUT", f"/v1/operator/machine/{site.node}", {"Add": ["stolen"]}, newer)
    await site.delete(token)
    secret = await site.secret("billing")
    answer = await site.machine.told("PUT", f"{REGISTER}?credential", {"Name": "billing"}, secret)

    await site.server.told("PUT", "/v1/snapshot", archive)
    assert (await site.change())["Services"] == ["billing", "later"]
    assert site.instances() == {"billing"} and site.accepts(Credential.from_json(json.dumps(answer)))
    assert not await site.reports(token["SecretID"])
