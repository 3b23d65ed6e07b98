"""Real processes on a machine that has joined: listed services need no token, and others outlive theirs."""

import json
import os
import signal
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.supervised import started
from tests.e2e.test_mesh_discovery import REGISTER, ask, find, name_at, named
from tests.support.forking import STARTED
from tests.support.identity.tokens import encode_jwt
from tests.support.machines.hosts import lan
from tests.support.processes import Processes, children, command_line, free_port, read_proc, sidecar_port_flag
from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from tests.weft_cli.commands.auth_method import KEY, METHOD
from weft.protocol.machines import LOCAL_PREFIX
from weft_cli.program import run
from weft_instance.supervisor.updates import Update, UpdateOutcome, send

LISTED = ["web", "orders", "behind-envoy", "terminating-gateway/terminating-gateway"]


class Site:
    def __init__(self, server, agent):
        self.server = server
        self.agent = agent
        self.address = f"--http-addr={agent.told['http']}"

    @contextmanager
    def running(self, service, *flags, until="in service"):
        """`weft run` with an application that answers with the service's name."""
        port = free_port()
        ours = (self.address, f"--service={service}", f"--port={port}", sidecar_port_flag())
        command = [*STARTED, "run", *ours, "--drain-timeout=0", *flags, "--", *named(service, port)]
        with started(command) as (process, output):
            output.expect(until)
            yield process, output

    def restart_agent(self):
        self.agent.kill()
        self.agent.start()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_servers(tmp_path_factory.mktemp("site"), 1) as cluster:
        server = cluster.servers[0]
        text = server.ok("PUT", "/v1/join-token", {"Node": "vm", "Services": LISTED})["Token"]
        ports = (f"--http-port={free_port()}", f"--xds-port={free_port()}")
        agent = joining_agent(cluster, "vm", *ports, text=text)
        agent.start()
        server.ok("PUT", "/v1/connect/intentions/exact?source=web&destination=*", {"Action": "allow"})
        try:
            yield Site(server, agent)
        finally:
            agent.stop()


@pytest.fixture(scope="module")
def web(site):
    """The address of the view of `web`, which runs without a token, and may call every service."""
    view = f"127.0.0.1:{free_port()}"
    with site.running("web", "--mesh-discovery", "--discovery-addr", view, "--check-http=/") as (process, _):
        yield view, process


def await_call(web, service):
    eventually(lambda: name_at(find(web[0], service)) == service, f"web calls {service}")


def environments_below(process):
    return [read_proc(pid, "environ") for pid in children(process.pid)]


def test_listed_service_runs_and_no_child_has_the_secret_unless_asked(site, web):
    with site.running("orders", "--pass-token") as (orders, _):
        await_call(web, "orders")
        holders = [environment for environment in environments_below(orders) if LOCAL_PREFIX in environment]
        assert len(holders) == 1 and f"CONSUL_HTTP_TOKEN={LOCAL_PREFIX}orders:" in holders[0]
    assert not any(LOCAL_PREFIX in environment for environment in environments_below(web[1]))
    eventually(lambda: not site.server.knows("orders"), "it is deregistered")


def test_application_registers_itself_and_nothing_else_without_a_token(site, web):
    view = web[0]
    assert ask(view, REGISTER, {"Name": "web", "Tags": ["own"]}).status == 200
    eventually(lambda: ask(view, "/v1/catalog/services").json.get("web") == ["own"], "it has its tag")
    assert ask(view, REGISTER, {"Name": "orders"}).status == 403
    assert LOCAL_PREFIX.encode() not in ask(view, "/v1/acl/token/self").body
    assert ask(site.agent.told["http"], "/v1/catalog/services").json == {}


def test_unlisted_service_is_refused_with_the_remedy(site):
    with site.running("billing", until="weft: ") as (process, output):
        assert process.wait() == 1
        assert "`weft machine add vm billing`" in output.whole().splitlines()[-1]


def test_listed_gateway_runs_without_a_token(site):
    with started([*STARTED, "gateway", "egress", site.address, f"--port={free_port()}"]) as (_, output):
        output.expect("in service")
        path = "/v1/health/service/terminating-gateway?passing"
        eventually(lambda: site.server.ok("GET", path), "the gateway passes")


def test_service_starts_while_the_agent_is_down(site, web):
    site.agent.kill()
    with site.running("orders", until="retrying"):
        site.agent.start()
        await_call(web, "orders")


def test_service_starts_from_its_saved_state_while_the_servers_are_down(site, web, tmp_path):
    flags = ("--id=saved", f"--state-dir={tmp_path}")
    with site.running("orders", *flags) as (first, _):
        await_call(web, "orders")
        site.server.kill()
        first.terminate()
        assert first.wait() == 0
    with site.running("orders", *flags, until="using the saved credential") as (_, output):
        output.expect("in service")
        site.server.start()
        eventually(lambda: site.server.call("GET", "/v1/catalog/nodes")[0] == 200, "the server leads")
        await_call(web, "orders")


@contextmanager
def behind_envoy(site, folder, service, *flags):
    """Registers the service, and runs its application. Yields a function that starts its Envoy."""
    envoy = pytest.importorskip("envoy", reason="needs the bench extra").get_envoy_path()
    port = free_port()
    removal = [f"--token={TOKEN}"] if flags else []  # the given one may have ended
    definition = {
        "Name": service,
        "ID": "e1",
        "Port": port,
        "Connect": {"SidecarService": {"Port": free_port()}},
    }
    (folder / "service.json").write_text(json.dumps(definition))
    assert run(["services", "register", str(folder / "service.json"), site.address, *flags]) == 0
    with Processes(folder) as processes:
        processes.start("application", named(service, port))
        words = ("connect", "envoy", "--sidecar-for=e1", site.address, *flags, f"--envoy-binary={envoy}")
        yield lambda: processes.start_weft(
            "envoy", *words, f"--admin-bind=localhost:{free_port()}", "--", "--concurrency", "1"
        )
    assert run(["services", "deregister", "e1", site.address, "--no-require-enforced", *removal]) == 0


def test_envoy_of_a_listed_service_needs_no_token(site, web, tmp_path):
    with behind_envoy(site, tmp_path, "behind-envoy") as start_envoy:
        start_envoy()
        await_call(web, "behind-envoy")


def login_token(site):
    """The token of a login that may register `out-run` and `out-envoy`."""
    site.server.ok("PUT", "/v1/acl/auth-method", METHOD)
    for name in ("out-run", "out-envoy"):
        site.server.ok(
            "PUT", "/v1/acl/binding-rule", {"AuthMethod": "corp", "BindType": "service", "BindName": name}
        )
    jwt = encode_jwt({"sub": "ann", "iat": time.time(), "exp": time.time() + 600}, KEY, "ES256")
    answer = site.server.call("POST", "/v1/acl/login", {"AuthMethod": "corp", "BearerToken": jwt}, "")
    return json.loads(answer[2])["SecretID"]


def sidecar_of(process):
    return next(pid for pid in children(process.pid) if "sidecar" in command_line(pid))


@pytest.mark.parametrize(
    "end", ["out", pytest.param("old", marks=pytest.mark.long)], ids=["logout", "expiry"]
)
def test_instances_outlive_their_token_and_then_a_crash_and_a_restart(site, web, tmp_path, end):
    services = (f"{end}-run", f"{end}-envoy")
    if end == "out":
        token = login_token(site)
    else:
        identities = [{"ServiceName": service} for service in services]
        body = {"ServiceIdentities": identities, "ExpirationTTL": "1m"}
        token = site.server.ok("PUT", "/v1/acl/token", body)["SecretID"]
    with (
        site.running(services[0], "--id=kept", f"--token={token}") as (supervisor, output),
        behind_envoy(site, tmp_path, services[1], f"--token={token}") as start_envoy,
    ):
        envoy = start_envoy()
        for service in services:
            await_call(web, service)
        if end == "out":
            assert site.server.call("POST", "/v1/acl/logout", None, token)[0] == 200
        eventually(
            lambda: site.server.call("GET", "/v1/acl/token/self", None, token)[0] == 403, "it ends", 90
        )
        for is_agent_restarted in (False, True):
            if is_agent_restarted:
                site.restart_agent()
            os.kill(sidecar_of(supervisor), signal.SIGKILL)
            output.expect("sidecar exited")
            for service in services:
                await_call(web, service)
        assert supervisor.exit_code is None
        assert "PermissionDenied" not in envoy.said() and "ACL not found" not in envoy.said()
        assert "ACL not found" not in output.text
    eventually(lambda: not any(map(site.server.knows, services)), "both are deregistered")


def test_running_service_moves_to_its_local_secret_and_leaves_with_its_entry(site, web, tmp_path, capsys):
    token = site.server.ok("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "moved"}]})
    port = free_port()
    flags = ("--service=moved", f"--port={port}", f"--state-dir={tmp_path}", "--drain-timeout=0")
    command = [*STARTED, "sidecar", site.address, *flags, sidecar_port_flag(), f"--token={token['SecretID']}"]
    with started(named("moved", port)), started(command) as (_, output):
        await_call(web, "moved")
        assert run(["machine", "add", "vm", "moved", site.address, f"--token={TOKEN}"]) == 0
        assert run(["machine", "token", "moved", site.address]) == 0
        secret = capsys.readouterr().out.split()[-1]
        assert eventually(lambda: send(tmp_path, Update({}, secret)), "it answers") is UpdateOutcome.APPLIED
        site.server.ok("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        await_call(web, "moved")
        assert "sidecar exited" not in output.text
        upstream = find(web[0], "moved")
        assert run(["machine", "remove", "vm", "moved", site.address, f"--token={TOKEN}"]) == 0
        assert name_at(upstream) == ""
        output.expect("weft machine add vm moved")
        new = site.server.ok("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "moved"}]})
        assert send(tmp_path, Update({}, new["SecretID"])) is UpdateOutcome.APPLIED
        await_call(web, "moved")


def test_running_service_returns_with_a_new_secret_when_it_is_listed_again(site, web, capsys):
    def secret():
        assert run(["machine", "token", "again", site.address]) == 0
        return capsys.readouterr().out.split()[-1]

    def change(verb):
        assert run(["machine", verb, "vm", "again", site.address, f"--token={TOKEN}"]) == 0

    change("add")
    revoked = secret()
    with site.running("again") as (supervisor, output):
        await_call(web, "again")
        change("remove")
        output.expect("weft machine add vm again")
        change("add")
        await_call(web, "again")
        assert supervisor.exit_code is None and secret() != revoked
        assert run(["services", "register", "--name=again", site.address, f"--token={revoked}"]) == 1


def test_named_user_runs_only_what_root_has_given_it(tmp_path):
    as_user = "setpriv --reuid {} --regid 65534 --clear-groups env --chdir=/ HOME=/nonexistent".format
    with lan(tmp_path) as machines:
        vm = machines.host("vm")
        needed = PROJECT, Path(sys.base_prefix), Path(sys.executable).resolve()
        folders = {parent for path in needed for parent in path.parents}
        vm.run(
            f"chmod o+x {' '.join(str(parent) for parent in folders if parent.name and parent.name != 'tmp')}"
        )
        vm.write("/root/token", TOKEN)
        vm.start("weft dev --acl --management-token-file token --data-dir /var/lib/dev --node-name vm")
        vm.run("weft machine add vm web orders --token-file token")
        job = f"{as_user('nobody')} weft run --drain-timeout 0 --service {{}} -- echo ran"
        assert "`weft machine token web --user nobody`" in vm.run(job.format("web"), check=False)
        assert vm.run("umask 077; weft machine token web --user nobody").endswith("/65534/web.token\n")
        assert vm.run(job.format("web")) == "ran\n"
        assert "run this as root" in vm.run(job.format("orders"), check=False)
        assert "denied" in vm.run(f"{as_user(54321)} cat /etc/weft/users/65534/web.token", check=False)

        look = "curl -qs 127.0.0.1:8510/v1/catalog/services"
        view = "--mesh-discovery --discovery-addr 127.0.0.1:8510"
        vm.start(f"weft run --service orders --user nobody {view} -- sleep infinity")
        eventually(lambda: '"orders"' in vm.run(f"{as_user('nobody')} {look}", check=False), "it reads")
        assert vm.run(f"{as_user(54321)} {look}").strip() == "{}"
