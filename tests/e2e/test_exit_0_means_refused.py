"""A seed draws writes that take access away, and give it back, with one machine cut off and one shut down.

Exit 0 means that the probe is refused wherever it passed. A grant never waits, and nothing names the machine
that is off. A probe goes straight to a sidecar or an agent, as a thief's would. One of a fail-over
goes through its caller's sidecar to a peer.
"""

import json
import random
import sys
import time
from collections.abc import Callable
from itertools import product
from typing import NamedTuple

import pytest

from tests.e2e.closed_ports.small_site import as_user, status
from tests.e2e.host_api import api
from tests.support.identity import tokens
from tests.support.machines.hosts import lan
from tests.support.refusals import id_in
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.peer("iptables")]

PORTS = {"orders": 9001, "stock": 9002}
RUNS_ON = {"orders": ("well", "cut", "off"), "stock": ("well", "off")}  # a token of that name is used there
CALLER_OF = {"orders": "clerk", "stock": "teller"}  # runs beside that service, and calls the peer
FAR = {"Service": "far", "Peer": "west"}
INTO_PEER = {
    "spare": {"Kind": "service-resolver", "Failover": {"*": {"Targets": [FAR]}}},
    "split": {"Kind": "service-splitter", "Splits": [{"Weight": 100, **FAR}]},
}
UPSTREAMS = {
    f"{caller}-{way}": 9100 + at for at, (caller, way) in enumerate(product(CALLER_OF.values(), INTO_PEER))
}
READS_AGENT = 'agent_prefix "" { policy = "read" }'
HIDES_AGENTS = "".join(f' agent "{name}" {{ policy = "deny" }}' for name in RUNS_ON["orders"])
ONLY_DOCS = [{"Action": "allow", "HTTP": {"PathPrefix": "/docs"}}]
ALL_BUT_ADMIN = [
    {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
    {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
]


def wait(condition, what):
    return eventually(condition, what, 120, despite=(OSError, AssertionError))


def status_of(host, arguments):
    return int(host.run(f"curl -s -m 5 -o /dev/null -w '%{{http_code}}' {arguments}", check=False))


def reads_agent(token):
    request = f"-H 'X-Consul-Token: {token['SecretID']}' 127.0.0.1:8500/v1/agent/self"
    return lambda host: status_of(host, request) == 200


class Way(NamedTuple):
    """`give` is a pure grant that reverses `take`. `passes` probes one machine."""

    take: str
    give: str
    passes: Callable[[object], bool]
    places: tuple[str, ...]


class Mesh:
    def __init__(self, network):
        self.server = network.host("east")
        self.hosts = {name: network.host(name) for name in RUNS_ON["orders"]}
        self.peer = network.host("west")
        self.ports, self._at_off = {}, []

    def start(self):
        server = self.server
        for host in server, self.peer:
            host.start(f"weft server --init --data-dir data --bind {host.address}")
            token = wait(host.path("/root/data/keys/management.token").read_text, "the token").strip()
            host.variables = {"WEFT_HTTP_TOKEN": token}
        join = wait(server.path("/root/data/keys/agents.join").read_text, "the keys")
        for host in self.hosts.values():
            host.variables = server.variables
            host.write("/root/join", join)
            self._start(
                host, "agent", f"agent --data-dir data --server {server.address} --join-token-file join"
            )
        wait(lambda: self.put(Kind="proxy-defaults", Name="global", Config={"protocol": "http"}), "a leader")
        for name, host in self.hosts.items():
            wait(lambda host=host: api(host, "GET", "agent/membership")["State"] == "joined", "it joins")
            for service in (it for it in RUNS_ON if name in RUNS_ON[it]):
                application = f"{sys.executable} -m http.server -b 127.0.0.1 {PORTS[service]}"
                self._start(
                    host, service, f"run --service {service} --port {PORTS[service]} -- {application}"
                )
                caller = CALLER_OF[service]
                upstreams = (f"--upstream {it}={port}" for it, port in UPSTREAMS.items() if caller in it)
                self._start(host, caller, f"sidecar --service {caller} {' '.join(upstreams)}")
        self._start_peer()

    def _start_peer(self):
        west = self.peer
        token = wait(lambda: api(west, "POST", "peering/token", {"PeerName": "east"}), "the peer's leader")
        api(self.server, "POST", "peering/establish", {"PeerName": "west", **token})
        exported = [{"Name": "far", "Consumers": [{"Peer": "east"}]}]
        allowed = [{"Name": "*", "Peer": "east", "Action": "allow"}]
        api(west, "PUT", "config", {"Kind": "exported-services", "Services": exported})
        api(west, "PUT", "config", {"Kind": "service-intentions", "Name": "far", "Sources": allowed})
        self._start(
            west, "far", f"run --service far --port 9001 -- {sys.executable} -m http.server -b 127.0.0.1 9001"
        )

    def _start(self, host, name, words):
        child = host.start(f"echo $$ > {name}.pid && exec weft {words}")
        if host.name == "off":
            self._at_off.append((name, child))

    def shut_down_and_cut(self):
        off = self.hosts["off"]
        for name, child in reversed(self._at_off):
            off.run(f"kill $(cat {name}.pid)")
            child.wait(60)
        off.power_off()
        cut = self.hosts["cut"].address  # it still reaches the peer
        self.server.run(f"iptables -A INPUT -s {cut} -j DROP && iptables -A OUTPUT -d {cut} -j DROP")

    def put(self, **entry):
        return api(self.server, "PUT", "config", entry)

    def file(self, name, **entry):
        self.server.write(f"/root/{name}", json.dumps(entry))
        return name

    def calls(self, caller, service, path="/"):
        leaf = api(self.server, "GET", f"agent/connect/ca/leaf/{caller}")
        for name in RUNS_ON[service]:
            self.hosts[name].write(f"/root/{caller}.pem", leaf["CertPEM"] + leaf["PrivateKeyPEM"])

        def passes(host):
            if (host.name, service) not in self.ports:
                rows = api(self.server, "GET", f"catalog/connect/{service}")
                self.ports |= {(row["Node"], service): row["ServicePort"] for row in rows}
            port = self.ports.get((host.name, service), 1)
            url = f"https://{host.address}:{port}{path}"
            status = status_of(host, f"--http2 --insecure --path-as-is --cert {caller}.pem {url}")
            return status in (200, 404)  # the application's answers

        return passes

    def reads(self, **links):
        token = api(self.server, "PUT", "acl/token", {key: [{"Name": name}] for key, name in links.items()})
        return token["AccessorID"], reads_agent(token)

    def weft(self, words):
        said = self.server.run(f"weft {words}; echo $? > code", check=False)
        return int(self.server.path("/root/code").read_text()), said


def intentions(service, **changed):
    sources = {name: {"Action": "allow"} for name in ("web", "jobs", "mail", "shop")} | changed
    sources["crawler"] = {"Permissions": ALL_BUT_ADMIN}
    listed = [{"Name": name, **rule} for name, rule in sources.items()]
    return {"Kind": "service-intentions", "Name": service, "Sources": listed}


def ways_of_calls(mesh, service):
    by_default = {"Kind": "default-intention", "Name": service, "Action": "audit"}
    mesh.put(**by_default)
    mesh.put(**intentions(service))
    narrow = mesh.file(f"{service}-narrow.json", **intentions(service, mail={"Permissions": ONLY_DOCS}))
    closed = mesh.file(f"{service}-closed.json", **by_default | {"Action": "deny"})
    opened = mesh.file(f"{service}-opened.json", **by_default)
    mesh.file(f"{service}-deny/entry.json", **intentions(service, shop={"Action": "deny"}))
    mesh.file(f"{service}-allow/entry.json", **intentions(service))
    for caller, take, give in (
        ("web", f"intention create --deny web {service}", f"intention create --replace web {service}"),
        ("jobs", f"intention update --deny jobs {service}", f"intention delete jobs {service}"),
        ("mail", f"config write {narrow}", f"intention update --allow mail {service}"),
        ("shop", f"apply {service}-deny --accept drift", f"apply {service}-allow --accept drift"),
        ("stranger", f"config write {closed}", f"config write {opened}"),
        ("stranger", f"config delete default-intention {service}", f"config write {opened}"),
        ("stranger", f"intention create --deny '*' {service}", f"intention delete '*' {service}"),
    ):
        yield Way(take, give, mesh.calls(caller, service), RUNS_ON[service])


def ways_into_peer(mesh, service):
    """The names have no instance here, so each call that passes is served by the peer."""
    caller = CALLER_OF[service]
    for way, routing in INTO_PEER.items():
        name = f"{caller}-{way}"
        mesh.put(Name=name, **routing)
        entry = {"Kind": "service-intentions", "Name": name}
        mesh.put(**entry, Sources=[{"Name": caller, "Action": "allow"}])
        narrow = mesh.file(f"{name}.json", **entry, Sources=[{"Name": caller, "Permissions": ALL_BUT_ADMIN}])

        def passes(host, port=UPSTREAMS[name]):
            return status_of(host, f"127.0.0.1:{port}/admin") == 404  # the application's answer

        for take in (
            f"intention delete {caller} {name}",
            f"intention update --deny {caller} {name}",
            f"config write {narrow}",
        ):
            yield Way(take, f"intention create --replace {caller} {name}", passes, RUNS_ON[service])


def ways_of_rights(mesh, user):
    def policy(name):
        api(mesh.server, "PUT", "acl/policy", {"Name": f"{user}-{name}", "Rules": READS_AGENT})
        return f"{user}-{name}"

    def role(name):
        api(mesh.server, "PUT", "acl/role", {"Name": f"{user}-{name}", "Policies": [{"Name": kept}]})
        return f"{user}-{name}"

    kept, edited, deleted = policy("kept"), policy("edited"), policy("deleted")
    emptied, dropped = role("emptied"), role("dropped")
    regains = f"acl token update ACCESSOR --append-policy {kept}"
    for links, take, give in (
        (
            {"Policies": edited},
            f"acl policy update {edited} --rules '{READS_AGENT}{HIDES_AGENTS}'",
            f"acl policy update {edited} --rules '{READS_AGENT}'",
        ),
        ({"Policies": deleted}, f"acl policy delete {deleted}", regains),
        (
            {"Roles": emptied},
            f"acl role update {emptied} --policy ''",
            f"acl role update {emptied} --policy {kept}",
        ),
        ({"Roles": dropped}, f"acl role delete {dropped}", regains),
        ({"Policies": kept}, "acl token update ACCESSOR --policy ''", regains),
        ({"Policies": kept}, "acl token delete ACCESSOR", ""),
    ):
        accessor, passes = mesh.reads(**links)
        yield Way(
            take.replace("ACCESSOR", accessor), give.replace("ACCESSOR", accessor), passes, RUNS_ON[user]
        )


def way_of_local_users(mesh):
    """Two services share a machine. The user of the one that is denied tries both upstream ports."""
    ports = {"web": 9200, "crawler": 9201}
    users = {"web": 1001, "crawler": 1002}
    well = mesh.hosts["well"]
    for name, port in ports.items():
        well.start(
            f"weft run --service {name} --user {users[name]} --upstream stock={port} -- sleep infinity"
        )
        wait(
            lambda name=name, port=port: status(well, f"127.0.0.1:{port}", as_user(users[name])) == 200, name
        )

    def passes(host):
        return any(status(host, f"127.0.0.1:{port}", as_user(users["web"])) == 200 for port in ports.values())

    return Way("intention create --deny web stock", "intention create --replace web stock", passes, ("well",))


def ways_of_logins(mesh, user):
    """Each way has an auth method of its own, with one rule and one login."""
    config = {
        "JWTValidationPubKeys": [tokens.public_pem("p256")],
        "JWTSupportedAlgs": ["ES256"],
        "BoundAudiences": ["*"],
        "ClaimMappings": {"sub": "name"},
    }
    reads, hides = f"{user}-reads", f"{user}-hides"
    for name, rules in (reads, READS_AGENT), (hides, HIDES_AGENTS):
        api(mesh.server, "PUT", "acl/policy", {"Name": name, "Rules": rules})
    takes = (
        "update RULE --selector 'value.name != ada'",
        f"update RULE --bind-name {hides}",
        "update RULE --bind-type role",
        "delete RULE",
        f"create --method METHOD --bind-type policy --bind-name {hides} --selector any",
    )
    for at, take in enumerate(takes):
        method = f"{user}-{at}"
        api(mesh.server, "PUT", "acl/auth-method", {"Name": method, "Type": "jwt", "Config": config})
        binding = {"AuthMethod": method, "BindType": "policy", "BindName": reads}
        rule = api(mesh.server, "PUT", "acl/binding-rule", binding)["ID"]
        bearer = tokens.token({"sub": "ada", "iat": int(time.time())})
        token = api(mesh.server, "POST", "acl/login", {"AuthMethod": method, "BearerToken": bearer})
        words = take.replace("RULE", rule).replace("METHOD", method)
        give = f"acl binding-rule update {rule} --selector any" if at == 0 else ""
        yield Way(f"acl binding-rule {words}", give, reads_agent(token), RUNS_ON[user])


def way_of_paths(mesh):
    """Its reversal is no pure grant, because an allow may need a normalised path."""
    raw = {"HTTP": {"Incoming": {"RequestNormalization": {"InsecureDisablePathNormalization": True}}}}
    mesh.put(Kind="mesh", **raw)
    take = f"config write {mesh.file('mesh.json', Kind='mesh')}"
    return Way(take, "", mesh.calls("crawler", "orders", "/docs/../admin"), RUNS_ON["orders"])


def check(mesh, way):
    well = mesh.hosts["well"]
    wait(lambda: way.passes(well), f"the probe passes before: weft {way.take}")
    for _ in "first", "repeat":
        code, said = mesh.weft(way.take)
        still = [name for name in way.places if name != "off" and way.passes(mesh.hosts[name])]
        named = [name for name in mesh.hosts if f"/{name}/" in said or f"agent {name}:" in said]
        expected = ["cut"] if "cut" in way.places else []
        assert (still, named, code) == (expected, expected, 6 if expected else 0), f"weft {way.take}\n{said}"
    if way.give:
        code, said = mesh.weft(way.give)
        if accept := id_in(said):
            code, said = mesh.weft(f"{way.give} --accept {accept}")
        assert code == 0, f"weft {way.give}\n{said}"


@pytest.mark.parametrize("seed", range(2))
def test_exit_0_means_that_the_probe_is_refused_everywhere(tmp_path, seed):
    with lan(tmp_path / "hosts") as network:
        mesh = Mesh(network)
        mesh.start()
        ways = [way for name in RUNS_ON for way in (*ways_of_calls(mesh, name), *ways_of_rights(mesh, name))]
        ways += (way for name in RUNS_ON for way in ways_into_peer(mesh, name))
        ways += (way for name in RUNS_ON for way in ways_of_logins(mesh, name))
        ways += way_of_local_users(mesh), way_of_paths(mesh)
        for way in ways:
            for host in (mesh.hosts[name] for name in way.places):
                wait(lambda way=way, host=host: way.passes(host), f"{host.name} passes before: {way.take}")
        mesh.shut_down_and_cut()
        for way in random.Random(seed).sample(ways, len(ways)):
            check(mesh, way)
