"""Runs the programs of a release on a throwaway cluster, and collects the files that they write."""

import json
import os
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from urllib.request import Request, urlopen

from tests.sidecar.gateways.jwt_rules import PROVIDER
from tests.support.identity import mock_oidc
from tests.support.identity.pki import self_signed_pem
from tests.support.identity.tokens import public_pem, token
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import Agent, joining_agent, when_known
from tests.support.real_processes.released import released_source, released_weft
from tests.support.real_processes.sample_cluster_data import start_alone
from tests.support.real_processes.servers import TOKEN, LoopbackServers, Process, Server, prepare
from tests.support.waiting import eventually
from weft.kernel.files import write_private

Files = dict[str, bytes]

DEFINITION = {
    "service": {
        "name": "orders",
        "port": 9001,
        "check": {"ttl": "1h"},
        "connect": {"sidecar_service": {"port": 21001}},
    }
}
JWT_METHOD = {
    "BoundAudiences": ["weft"],
    "JWTValidationPubKeys": [public_pem("p256")],
    "JWTSupportedAlgs": ["ES256"],
}
# Runs `weft enable` with the release's own stand-in for systemd, and with argv[1] in place of /etc.
ENABLE = """
import pathlib, pytest, sys
from tests.weft_cli.commands.fake_systemd import FakeSystemd
from weft_cli.program import run
from weft_cli.units import program, systemd

root = pathlib.Path(sys.argv[1])
FakeSystemd(pytest.MonkeyPatch())
for name in ("SETTINGS", "UNITS", "PACKAGED", "SIDECAR_STATE"):
    setattr(systemd, name, root / name.lower())
program.access_problem = lambda _: ""
assert run("enable web --port 8080 --unit shop.service".split()) == 0
assert run("enable till --port 8081".split()) == 0
assert run("enable till --id blue --port 8082".split()) == 0
"""


def files_below(folder: Path, prefix: str = "", pattern: str = "**/*") -> Files:
    paths = [path for path in sorted(folder.glob(pattern)) if path.is_file()]
    return {f"{prefix}{path.relative_to(folder)}": path.read_bytes() for path in paths}


def environment_of(server: Process) -> dict[str, str]:
    return os.environ | {
        "WEFT_HTTP_ADDR": server.told["http"],
        "WEFT_HTTP_TOKEN_FILE": str(server.folder / "token"),
        "WEFT_LOGIN_FILE": str(server.folder / "login.json"),
    }


def run_command(server: Process, line: str) -> None:
    subprocess.run([*server.weft, *line.split()], cwd=server.folder, env=environment_of(server), check=True)


def log_in(server: Process) -> None:
    server.ok("PUT", "/v1/acl/auth-method", {"Name": "ci", "Type": "jwt", "Config": JWT_METHOD})
    server.ok("PUT", "/v1/acl/binding-rule", {"AuthMethod": "ci", "BindType": "service", "BindName": "web"})
    bearer = token({"sub": "ada", "aud": "weft", "iat": int(time.time()), "exp": time.time() + 3600})
    write_private(server.folder / "ada.jwt", bearer.encode())
    run_command(server, "login --method ci --bearer-token-file ada.jwt")


def run_proxy(registry: Process, name: str, line: str, until=lambda: True) -> Path:
    """Runs a sidecar or gateway until it has saved its state, and `until` holds. Returns its directory."""
    state_dir = registry.folder / f"{name}.state"
    with Processes(registry.folder) as processes:
        child = processes.start(name, [*registry.weft, *line.split(), f"--state-dir={state_dir}"])
        saved = [state_dir / "config", state_dir / "svid.pem"]
        eventually(lambda: all(map(Path.exists, saved)) and until(), f"{name} saves", child=child)
    return state_dir


def run_web(registry: Process, upstream: dict[str, object]) -> Path:
    proxy = {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": free_port(), **upstream}]}
    web = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {"Port": free_port(), "Proxy": proxy}}}
    credential = registry.folder / "credential"
    write_private(
        credential, json.dumps(registry.ok("PUT", "/v1/agent/service/register?credential", web)).encode()
    )
    return run_proxy(registry, "web", f"sidecar --credential={credential}")


def machine_files(folder: Path, commit: str) -> Files:
    """What every release has: an agent's data directory, a sidecar's state and credential, and a login."""
    weft = released_weft(folder, commit)
    write_private(folder / "orders.json", json.dumps(DEFINITION).encode())
    with closing(prepare(folder)) as cluster:
        server = start_alone(cluster.add("--bootstrap-expect=1"), weft)
        flags = f"--config-file={folder / 'orders.json'}", f"--definitions-token-file={folder / 'token'}"
        agent = joining_agent(cluster, "vm1", *flags)
        agent.weft = weft
        agent.start()
        try:
            when_known(cluster, agent.name)
            agent.ok("PUT", "/v1/agent/check/register", {"Name": "disk", "TTL": "1h"})
            state_dir = run_web(agent, {})
        finally:
            agent.stop()
        log_in(server)
    loose = {name: (folder / name).read_bytes() for name in ("credential", "login.json")}
    return files_below(agent.data, "agent/") | files_below(state_dir, "sidecar/") | loose


def found_cluster(cluster: LoopbackServers, weft: tuple[str, ...]) -> Server:
    ports = [f"--{kind}-port={free_port()}" for kind in ("http", "https", "grpc", "agent")]
    write_private(cluster.folder / "token", TOKEN.encode())
    flags = ("--init", "--bind=127.0.0.1", "--dns-port=-1", "--xds-port=-1", *ports)
    server = Server("s1", cluster.folder, (*flags, f"--management-token-file={cluster.folder / 'token'}"))
    server.port = free_port()
    cluster.servers.append(server)
    start_alone(server, weft)
    eventually((server.data / "keys/agents.join").exists, "the server writes its keys")
    return server


def configure(server: Server) -> None:
    claims = [{"Path": ["scope"], "Word": "read"}, {"Path": ["verified"], "Boolean": True}]
    jwt = {"Providers": [{"Name": "idp", "VerifyClaims": claims}]}
    filters = {"Buffering": True, "MaxRequestBytes": 1024 * 1024}
    filters |= {"URLRewrite": {"Hostname": "a.test", "ReplaceFullPath": "/b"}}
    rule = {"Filters": filters, "Services": [{"Name": "web"}]}
    listener = {"Name": "http", "Port": free_port(), "Protocol": "http"}
    for kind, name, fields in (
        ("proxy-defaults", "global", {"AccessLogs": {"Enabled": True, "GRPCMessage": True}}),
        ("service-defaults", "web", {"Protocol": "http", "MaxInboundRequests": 8}),
        ("jwt-provider", "idp", PROVIDER),
        ("service-intentions", "web", {"JWT": jwt, "Sources": [{"Name": "edge", "Action": "allow"}]}),
        ("api-gateway", "edge", {"Listeners": [listener], "MaxTempFileMB": 64}),
        ("http-route", "web", {"Parents": [{"Name": "edge"}], "Rules": [rule]}),
    ):
        server.ok("PUT", "/v1/config", {"Kind": kind, "Name": name, **fields})
    ports = [{"Name": "http", "Port": 9001, "Default": True}, {"Name": "grpc", "Port": 9002}]
    server.ok("PUT", "/v1/agent/service/register", {"Name": "orders", "Ports": ports})
    oidc = mock_oidc.CONFIG | {"OIDCDiscoveryURL": f"https://127.0.0.1:{free_port()}"}
    server.ok("PUT", "/v1/acl/auth-method", {"Name": "sso", "Type": "oidc", "Config": oidc})
    server.ok("PUT", "/v1/join-token", {"Node": "spare"})
    server.ok("POST", "/v1/connect/ca/csr")


def agent_files(cluster: LoopbackServers, server: Server) -> Files:
    audit_log = cluster.folder / "agent-audit.log"
    agent: Agent = joining_agent(cluster, "vm1", f"--audit-log={audit_log}")
    agent.weft = server.weft
    agent.start()
    try:
        when_known(cluster, agent.name)
        agent.ok("PUT", "/v1/agent/service/register", {"Name": "printer"})
        eventually((agent.data / "LINEAGE").exists, "the agent learns of the restore")
    finally:
        agent.stop()
    names = "place.json", "membership.json", "LINEAGE"
    return {name: (agent.data / name).read_bytes() for name in names} | {"audit.log": audit_log.read_bytes()}


def supervisor_files(server: Server, access: str) -> Files:
    view = f"127.0.0.1:{free_port()}"
    headers = {"X-Consul-Token": TOKEN}

    def has_registered() -> bool:
        body = json.dumps({"Name": "cart", "ID": "cart-7", "Tags": ["blue"], "Port": 8083}).encode()
        urlopen(Request(f"http://{view}/v1/agent/service/register", body, headers, method="PUT")).close()
        urlopen(Request(f"http://{view}/v1/health/service/web", None, headers)).close()
        return True

    own = f"--service=cart --port=8083 --sidecar-port={free_port()} --drain-timeout=0"
    line = f"sidecar {own} --mesh-discovery --discovery-addr={view} {access}"
    cart = run_proxy(server, "cart", line, lambda: eventually(has_registered, "the view", despite=OSError))
    basket = server.folder / "basket.state"
    picking = "--service=basket --port=env:CART_PORT --upstream=orders=env:ORDERS_ADDR --drain-timeout=0"
    run_command(server, f"run {picking} --sidecar-port={free_port()} --state-dir={basket} -- true")
    return files_below(cart, pattern="discovery.json") | files_below(basket, pattern="ports.json")


def unit_files(server: Server, commit: str) -> Files:
    root = server.folder / "etc"
    source = released_source(server.folder, commit, ())
    subprocess.run([sys.executable, "-c", ENABLE, root], cwd=source, env=environment_of(server), check=True)
    return files_below(root / "units", pattern="*.d/*") | files_below(
        root / "settings", pattern="services/*.env"
    )


def local_secret_files(server: Server) -> Files:
    run_command(server, "machine add s1 kiosk")
    run_command(server, "machine token kiosk --out kiosk.token")
    return files_below(server.data, pattern="machine.key") | files_below(server.folder, pattern="kiosk.token")


def client_files(server: Server) -> Files:
    write_private(server.folder / "east-ca.pem", self_signed_pem()[0])
    write_private(server.folder / "east.token", TOKEN.encode())
    east = "--ca-file east-ca.pem --token-file east.token"
    run_command(server, f"cluster write east --http-addr https://east.test:8501 {east}")
    run_command(server, "cluster write home --http-addr https://home.test:8501")
    run_command(server, "cluster write west --http-addr https://west.test:8501 --login-at home")
    written = (server.folder / "clusters.json").read_bytes()
    return {"clusters.json": written.replace(bytes(server.folder), b"/etc/weft")}


def cluster_files(folder: Path, commit: str) -> Files:
    """What the newest release has besides, after one restore and one rotation of the key."""
    with closing(LoopbackServers(folder)) as cluster:
        server = found_cluster(cluster, released_weft(folder, commit))
        server.ok("PUT", "/v1/snapshot", server.call("GET", "/v1/snapshot")[2])
        configure(server)
        log_in(server)
        run_command(server, "operator rotate-key")
        run_command(server, "backup hourly")
        access = f"--http-addr={server.told['http']} --token-file={folder / 'token'}"
        web = run_web(server, {"DestinationPort": "grpc"})
        edge = run_proxy(server, "edge", f"gateway ingress --api --service=edge --id=edge {access}")
        return {
            **files_below(web, pattern="config"),
            **files_below(edge, "edge/", "config"),
            **files_below(folder / "hourly"),
            **files_below(folder, pattern="credential"),
            **files_below(server.data / "keys", pattern="servers.join"),
            **agent_files(cluster, server),
            **supervisor_files(server, access),
            **unit_files(server, commit),
            **local_secret_files(server),
            **client_files(server),
        }
