"""A command that takes access away names the places that have not confirmed it."""

import asyncio
import json
import re
import shlex
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from registry.observe import enforcement as waiting
from registry.observe.proxies import ProxyStatus
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.mesh_streams import ORDERS, WEB, Sidecar, csr, proxy_hello
from tests.support.control_plane.peering import peered
from tests.support.control_plane.registry import mesh, running_registry
from tests.support.real_processes.dev_mesh import in_thread
from tests.support.waiting import until
from tests.weft_cli.fake_api import ENFORCED
from weft.identity.credential import Credential
from weft.kernel.aio import Tasks
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.supervised import APPLICATION_CHECK
from weft_cli.client import enforcement
from weft_cli.program import run

DENY = "intention create --deny --replace web orders"
ABSENT = "warning: not confirmed by proxy dc1/n1/orders: it is not connected to a server"


@pytest.fixture(autouse=True)
def no_long_wait(monkeypatch):
    monkeypatch.setattr(enforcement, "REQUIRED_WAIT_S", 0)
    monkeypatch.setattr(waiting, "WAIT_S", 30)  # a test that waited for an absent proxy would time out


@pytest.fixture
def weft(capsys):
    async def typed(client, words):
        """Returns the exit code, and the lines about confirmations."""
        code = await in_thread(
            run, [*shlex.split(words), "--format=json", "--http-addr", client.registry.http]
        )
        out, err = capsys.readouterr()
        json.loads(re.sub(r"(?m)^\d{4}-.*", "", out))  # without the log of the registry in this process
        return code, re.findall(r".*(?:confirmed by|confirmed in|cannot tell|the revocations).*", err)

    return typed


async def certified(client, definition, credential=None):
    """Registers an instance whose sidecar has got a certificate, and so may be serving."""
    credential = credential or await client.credential(definition)
    async with client.channel() as channel:
        request = pb.SignCertificateRequest(csr_der=csr())
        await mesh(channel).SignCertificate(request, metadata=(credential.metadata(),))
    return credential


@asynccontextmanager
async def subscribed(client, credential, *, acks=True, plane=None, process=b"", others=0):
    async def follow():
        while True:
            await sidecar.delta()

    tasks = Tasks()
    async with client.channel() as channel:
        sidecar = Sidecar(channel, credential.metadata())
        await sidecar.call.write(proxy_hello(data_plane=plane, process_id=process, other_processes=others))
        await sidecar.delta()
        if acks:
            tasks.spawn(follow(), "acks")
        try:
            yield sidecar
        finally:
            await tasks.close()


@pytest.mark.parametrize(
    ("words", "is_named"),
    [
        (DENY, True),
        ("intention create --deny tool '*'", True),
        ("intention update --deny web orders", True),
        ("intention delete web orders", True),
        ("config delete service-intentions orders", True),
        ("config write {folder}/deny.json", True),
        ("config undo {last}", True),
        ("apply {folder}", True),
        ("services deregister web --require-enforced", True),
        ("services deregister web", False),
        ("config write {folder}/../http.json", False),
        ("services register {folder}/../web.json --credential {folder}/../key", True),
        ("intention create audit orders", False),
        ("intention create --deny web audit", False),
    ],
)
async def test_command_names_an_absent_proxy_and_exits_with_6(weft, tmp_path, words, is_named):
    (folder := tmp_path / "entries").mkdir()
    entry = {"Kind": "service-intentions", "Name": "orders", "Sources": [{"Name": "web", "Action": "deny"}]}
    (folder / "deny.json").write_text(json.dumps(entry))
    (tmp_path / "web.json").write_text(json.dumps(WEB))
    (tmp_path / "http.json").write_text('{"Kind": "service-defaults", "Name": "orders", "Protocol": "http"}')
    cases = [("", 6 * is_named), (" --no-require-enforced", 0)]
    for flag, code in cases[: 1 if "deregister" in words else 2]:
        async with running_registry(default_allow=False) as client:
            await certified(client, ORDERS)
            await certified(client, WEB)
            await client.put(
                "/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "allow"}
            )
            last = (await client.get("/v1/mesh/changes"))[0]["Number"]
            result, lines = await weft(client, words.format(folder=folder, last=last) + flag)
            assert (result, ABSENT in lines) == (code, is_named)


@pytest.mark.parametrize(
    ("routing", "words", "is_named"),
    [
        ({"Failover": {"*": {"Targets": [{"Peer": "west"}]}}}, "intention delete web orders", True),
        ({"Failover": {"*": {"Targets": [{"Peer": "west"}]}}}, "intention delete jobs orders", False),
        ({"Redirect": {"Peer": "west"}}, DENY, True),
        ({"ConnectTimeout": "3s"}, "intention delete web orders", False),
    ],
)
async def test_caller_must_confirm_a_denial_of_a_name_that_leads_into_a_peer(weft, routing, words, is_named):
    async with running_registry(default_allow=False) as client:
        await client.put("/v1/config", {"Kind": "service-resolver", "Name": "orders", **routing})
        for caller in "web", "jobs":
            path = f"/v1/connect/intentions/exact?source={caller}&destination=orders"
            await client.put(path, {"Action": "allow"})
        await certified(client, WEB)
        for _ in "first", "repeat":
            result, lines = await weft(client, words)
            assert (result, ABSENT.replace("orders", "web") in lines) == (6 * is_named, is_named)


async def test_repeated_undo_does_not_hide_an_absent_proxy(weft):
    async with running_registry(default_allow=False) as client:
        await certified(client, ORDERS)
        await client.put("/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "allow"})
        last = (await client.get("/v1/mesh/changes"))[0]["Number"]
        for _ in range(2):
            result, lines = await weft(client, f"config undo {last}")
            assert (result, ABSENT in lines) == (6, True)


async def test_deny_waits_for_the_acknowledgement_and_not_for_a_sidecar_that_never_ran(weft):
    async with running_registry() as client:
        await client.credential(ORDERS | {"ID": "spare"})
        async with subscribed(client, await certified(client, ORDERS), acks=False) as sidecar:

            async def answer_late():
                delta = await sidecar.delta(ack=False)
                await asyncio.sleep(0.1)
                await sidecar.ack(delta.nonce)

            result, _ = await asyncio.gather(weft(client, DENY), answer_late())
            assert result == (0, [])


async def test_silence_is_named_and_does_not_undo_the_deny(weft, monkeypatch):
    monkeypatch.setattr(waiting, "WAIT_S", 0.05)
    async with running_registry() as client, subscribed(client, await certified(client, ORDERS), acks=False):
        for _ in range(2):  # the repeat writes nothing
            code, lines = await weft(client, DENY)
            assert (code, len(lines), "proxy dc1/n1/orders" in lines[0]) == (6, 1, True)
        assert [it["Action"] for it in await client.get("/v1/connect/intentions")] == ["deny"]


async def test_a_proxy_confirms_only_once_the_rules_are_on_its_disk(weft, monkeypatch):
    monkeypatch.setattr(waiting, "WAIT_S", 0)
    async with (
        running_registry() as client,
        subscribed(client, await certified(client, ORDERS), acks=False) as sidecar,
    ):
        await client.put("/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "deny"})
        ack = pb.Ack(nonce=(await sidecar.delta(ack=False)).nonce, has_unsaved_rules=True)
        await sidecar.call.write(pb.SubscribeRequest(ack=ack))
        (status,) = client.registry.proxies.local
        await until(lambda: not status.waiting)
        code, (line,) = await weft(client, DENY)
        assert (code, "cannot save its rules" in line) == (6, True)
        await sidecar.call.write(pb.SubscribeRequest(heartbeat=pb.Heartbeat()))
        await until(lambda: not status.has_unsaved_rules)
        assert await weft(client, DENY) == (0, [])


async def test_deregistering_an_instance_that_runs_needs_all_proxies(weft):
    async with running_registry() as client:
        await certified(client, ORDERS)
        async with subscribed(client, await certified(client, WEB), acks=False):
            assert await weft(client, "services deregister web") == (6, [ABSENT])


async def test_the_failure_names_the_command_that_removes_a_dead_instance(capsys):
    async with running_registry() as client:
        await certified(client, ORDERS)
        deny = [*DENY.split(), "--http-addr", client.registry.http]
        assert await in_thread(run, deny) == 6
        assert "on n1, weft services deregister orders" in capsys.readouterr().err
        assert await in_thread(run, ["services", "deregister", "orders", *deny[-2:]]) == 0
        assert await in_thread(run, deny) == 0


async def test_a_proxy_that_has_left_keeps_what_it_confirmed(weft):
    async with running_registry() as client:
        async with subscribed(client, await certified(client, ORDERS)):
            assert await weft(client, DENY) == (0, [])
        await until(lambda: not client.registry.proxies.local)
        assert await weft(client, DENY) == (0, [])
        assert await weft(client, "intention create --deny audit orders") == (6, [ABSENT])


def test_an_agents_acknowledgement_counts_only_once_its_xds_client_has_accepted():
    status = ProxyStatus("dc1/n1/orders", "orders", "", 0)
    status.on_sent(7)
    for plane in (pb.DataPlane(waiting=True), pb.DataPlane(refused="no")):
        status.set_data_plane(plane)
        status.on_ack("", is_taken=True)
        assert status.confirmed_index == 0
    status.set_data_plane(pb.DataPlane())
    assert status.confirmed_index == 7


async def test_proxyless_grpc_confirms_a_deny_but_no_revocation(weft):
    async with running_registry() as client:
        await certified(client, WEB)
        async with subscribed(client, await certified(client, ORDERS), plane=pb.DataPlane(name="grpc-go")):
            assert await weft(client, DENY) == (0, [])
            _, (line,) = await weft(client, "services deregister web --require-enforced")
            assert "dc1/n1/orders: proxyless gRPC accepts a revoked certificate" in line


async def test_a_token_that_may_not_list_proxies_learns_only_that_one_is_silent(weft):
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        path = "/v1/agent/service/register?credential"
        body = (await client.call("PUT", path, ORDERS, X_Consul_Token=management))[2]
        await certified(client, ORDERS, Credential.from_json(body))
        rules = 'service "orders" { policy = "read" intentions = "write" }'
        await make(client, management, "/v1/acl/policy", {"Name": "team", "Rules": rules})
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "team"}]})
        hidden = "warning: not confirmed in places that the token may not read"
        assert await weft(client, f"{DENY} --token {token['SecretID']}") == (6, [hidden])


async def test_revocation_says_that_a_peers_proxies_were_not_asked(weft):
    async with peered() as (east, _):
        await certified(east, WEB)
        code, (line,) = await weft(east, "services deregister web --require-enforced")
        assert (code, line.startswith("note: the servers of west have the revocations")) == (0, True)


@pytest.mark.parametrize(("flags", "code"), [([], 6), (["--no-require-enforced"], 0)])
def test_an_older_server_confirms_nothing(fake, capsys, flags, code):
    fake.answers(None)
    fake.answers(
        b"Invalid URL path: not a recognized HTTP API endpoint\n", "/v1/mesh/enforcement", status=404
    )
    assert run(["services", "deregister", "web", *flags]) == code
    said = capsys.readouterr().err
    assert "cannot tell whether the change is enforced" in said and "upgrade the servers" in said


async def test_a_deny_for_all_destinations_names_the_allows_that_outrank_it(capsys):
    async with running_registry() as client:

        async def create(words):
            flags = ("--replace", "--http-addr", client.registry.http)
            code = await in_thread(run, ["intention", "create", *words.split(), *flags])
            return code, re.findall(r"may still call (.*), because", capsys.readouterr().err)

        for words in "tool orders", "* open", "* shut", "--deny tool shut", "web billing", "tool@east abroad":
            assert await create(words) == (0, [])
        assert await create("--deny tool *") == (1, ["open (by * => open), orders"])
        assert await create("--deny * *") == (0, [])
        group = {"Kind": "sameness-group", "Name": "shops", "Members": [{"Peer": "east"}]}
        await client.put("/v1/config", group)
        assert await create("--deny tool@group:shops abroad") == (1, ["abroad"])
        assert await create("--deny --on-port admin tool@group:shops abroad") == (1, ["abroad"])
        assert await create("--deny --on-port admin tool@east abroad") == (0, [])
        assert await create("--deny --on-port admin tool@group:shops abroad") == (0, [])


async def test_a_delete_and_a_default_deny_name_who_may_still_call(capsys):
    async with running_registry() as client:

        async def said(words):
            flags = ("--http-addr", client.registry.http)
            assert await in_thread(run, ["intention", *words.split(), *flags]) == 0
            return "".join(re.findall(r"\S+ may still call.*", capsys.readouterr().err))

        async def delete_web():
            await said("create web orders")
            return (await said("delete web orders")).partition(";")[0]

        for action, remaining in (
            ("audit", "web may still call orders (by the default intention)"),
            ("deny", ""),
        ):
            await client.put("/v1/config", {"Kind": "default-intention", "Name": "*", "Action": action})
            assert await delete_web() == remaining
        await said("create * orders")
        assert await delete_web() == "web may still call orders (by * => orders)"
        for pair in "jobs orders", "web@east orders", "tool *":
            await said(f"create {pair}")
        assert await said("create --deny --replace * orders") == "jobs may still call orders"
        assert await said("create --deny * *") == "jobs may still call orders; tool may still call *"
        callers = [{"Name": f"caller-{number}", "Action": "allow"} for number in range(10)]
        await client.put("/v1/config", {"Kind": "service-intentions", "Name": "stock", "Sources": callers})
        assert (await said("create --deny * stock")).endswith("caller-7 may still call stock; and 2 more")


def test_a_deny_that_may_be_outranked_is_not_confirmed_without_an_answer(fake, capsys):
    fake.answers(True)
    fake.answers([], "/v1/catalog/services")
    fake.answers(ENFORCED, "/v1/mesh/enforcement")
    fake.answers(b"no", "/v1/mesh/remaining-access", status=404)
    with patch("weft_cli.commands.intention._find_intention", return_value=None):
        assert run(["intention", "create", "--deny", "web", "*"]) == 6
    assert "cannot tell whether another intention outranks" in capsys.readouterr().err


async def test_an_intention_for_a_sidecar_suggests_its_service(capsys):
    async with running_registry() as client:
        await client.credential(ORDERS)
        words = ["intention", "create", "--deny", "web", "orders-sidecar-proxy"]
        assert await in_thread(run, [*words, "--http-addr", client.registry.http]) == 0
        assert "did you mean orders?" in capsys.readouterr().err


@pytest.mark.parametrize(("check", "code"), [(APPLICATION_CHECK, 1), ("another check", 0)])
def test_deregistration_says_that_weft_run_will_undo_it(fake, capsys, check, code):
    fake.answers(None)
    fake.answers({"service:web": {"Name": check}}, "/v1/agent/checks")
    fake.answers(ENFORCED, "/v1/mesh/enforcement")
    assert run(["services", "deregister", "web", "--require-enforced"]) == code
    assert ("registers web again" in capsys.readouterr().err) == bool(code)


@pytest.mark.parametrize(("status", "code"), [(404, 0), (429, 6), (500, 6)])
async def test_a_new_credential_is_confirmed_unless_the_instance_is_surely_new(
    fake, capsys, tmp_path, status, code
):
    async with running_registry() as client:
        fake.answers((await client.call("PUT", "/v1/agent/service/register?credential", WEB))[2])
    fake.answers(b"no", "/v1/agent/service/web", status=status)
    fake.answers(ENFORCED | {"HasHidden": True}, "/v1/mesh/enforcement")
    flags = ["--name=web", f"--credential={tmp_path / 'key'}", "--require-enforced"]
    assert await in_thread(run, ["services", "register", *flags]) == code
    assert ("not confirmed in places" in capsys.readouterr().err) == bool(code)


def test_deregistration_says_that_it_cannot_tell_whether_weft_run_will_undo_it(fake, capsys):
    fake.answers(None)
    fake.answers(b"not now", "/v1/agent/checks", status=429)
    fake.answers(ENFORCED, "/v1/mesh/enforcement")
    assert run(["services", "deregister", "web", "--require-enforced"]) == 1
    assert "cannot tell whether `weft run`" in capsys.readouterr().err


def test_a_long_list_is_cut(fake, capsys):
    places = [{"Kind": "proxy", "Name": f"dc1/n{it}/web", "Reason": "silent"} for it in range(5000)]
    fake.answers(None)
    fake.answers(ENFORCED | {"Unconfirmed": places}, "/v1/mesh/enforcement")
    assert run(["services", "deregister", "web"]) == 6
    assert capsys.readouterr().err.splitlines()[20:-1] == [
        "warning: not confirmed by 4980 more; see: weft proxies"
    ]


async def test_confirmed_deny_stays_so_when_the_server_forgets_the_proxy(weft):
    async with running_registry() as client:
        async with subscribed(client, await certified(client, ORDERS)):
            assert await weft(client, DENY) == (0, [])
        await until(lambda: not client.registry.proxies.local)
        client.registry.proxies._left.clear()  # as after a restart
        assert await weft(client, DENY) == (0, [])
        assert await weft(client, "intention create --deny job orders") == (6, [ABSENT])


async def test_process_that_lingers_elsewhere_must_confirm_too(weft, monkeypatch):
    monkeypatch.setattr(waiting, "WAIT_S", 0.2)
    async with running_registry() as client:
        credential = await certified(client, ORDERS)
        async with subscribed(client, credential, process=b"new", others=1):
            code, (line,) = await weft(client, DENY)
            assert (code, "an older process" in line) == (6, True)
            async with subscribed(client, credential, process=b"old", others=1):
                assert await weft(client, DENY) == (0, [])


@pytest.mark.parametrize("action", ["allow", "deny"])
async def test_only_a_proxy_that_may_meet_a_revoked_service_must_learn_of_it(action):
    async with running_registry(default_allow=False) as client:
        await client.put("/v1/connect/intentions/exact?source=web&destination=orders", {"Action": action})
        await certified(client, WEB)
        async with subscribed(client, await certified(client, ORDERS)):
            await until(lambda: client.registry.proxies.local[0].confirmed_index)
        await until(lambda: not client.registry.proxies.local)
        await client.put("/v1/agent/service/deregister/web")
        answer = await client.get("/v1/mesh/enforcement?revocations&revoked=web")
        assert bool(answer["Unconfirmed"]) == (action == "allow")


@pytest.mark.parametrize(
    "deny",
    [
        "update --deny",
        "update --deny --description x",
        "create --deny --replace --description x",
        "create --deny",
    ],
)
async def test_each_spelling_of_a_deny_fails_while_that_is_unconfirmed(weft, deny):
    async with running_registry(default_allow=False) as client:
        await certified(client, ORDERS)
        assert await weft(client, "intention create web orders") == (0, [])
        for words in "update --deny", deny, deny, "create --deny":
            assert await weft(client, f"intention {words} web orders") == (6, [ABSENT]), words


async def test_repeated_deny_of_a_port_fails_while_that_is_unconfirmed(weft):
    async with running_registry() as client:
        ports = [{"Name": "http", "Port": 80, "Default": True}, {"Name": "admin", "Port": 81}]
        await certified(client, ORDERS | {"Port": 0, "Ports": ports})
        for _ in "first", "repeat":
            assert await weft(client, "intention create --deny --on-port admin web orders") == (6, [ABSENT])
