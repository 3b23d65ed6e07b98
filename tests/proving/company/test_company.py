"""Weft behind a company's proxy, with its private root. The tests share one site, and run in order."""

import json
import re
import shlex

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.e2e.test_package import INSTALL_S, install_as_documented, with_only_the_file
from tests.proving import image
from tests.proving.company.network import (
    ACME,
    BILLING,
    CALLBACK,
    LOGIN_KEYS,
    OUTSIDE_NAMES,
    OUTSIDE_PREFIX,
    PASSWORD,
    PROBE,
    PROVIDER,
    PROXY,
    SHOP,
    SIDECAR_KEYS,
    CompanyNetwork,
)
from tests.proving.scene import KEYS
from tests.support.machines import nspawn_container
from tests.support.machines.hosts import TIMEOUT_S, lan
from tests.support.other_programs.oidc_provider import CLIENT_ID, CLIENT_SECRET

pytestmark = [
    pytest.mark.long,
    *(pytest.mark.peer(it) for it in ("go", "tinyproxy", "haproxy", "pebble", "oidc-provider", "dig")),
]
FORBIDDEN = "other.example.net"
READ_ALL = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'
APPLICATION = "python3 -m http.server --bind 127.0.0.1 --directory /usr/share/weft"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The cluster of install.md, and a second one on the machine `west`."""
    nspawn_container.require()
    logs = tmp_path_factory.mktemp("company")
    with image.folder() as folder, lan(folder) as inner, lan(folder, OUTSIDE_PREFIX) as outer:
        with_only_the_file(folder / "tree")
        site = CompanyNetwork(inner, outer, folder / "tree")
        try:
            install(site)
            yield site
        finally:
            for host in site.hosts:
                (logs / f"{host.name}.log").write_text(host.journal())
            (logs / "outside.log").write_text(site.outside.said())
            (logs / "tinyproxy.log").write_text(site.edge.run("cat tinyproxy.log"))
            print(f"logs: {logs}")


def install(site):
    mesh, west = site.mesh, site.west
    assert "examples/" in install_as_documented(mesh)[-1]
    for name in ("management.token", "ca.pem"):
        for host in mesh.hosts:
            host.write(name, mesh.servers[0].run(f"cat {KEYS}/{name}"))
    west.run("apt-get install --yes ./weft-standalone_*.deb", timeout_s=INSTALL_S)
    west.run(f"weft join --init {west.address} && cp {KEYS}/*.token .")
    mesh.until(lambda: not mesh.ailments(), "three servers vote, and doctor is content")


@pytest.fixture
def mesh(site):
    return site.mesh


def write(mesh, *entries, at=None):
    for entry in entries:
        mesh.put("/v1/config", entry, at)


def status(host, request):
    return int(host.run(f"curl -sS --max-time 20 -o /dev/null -w '%{{http_code}}' {request}"))


def test_only_the_proxy_leads_out_and_it_logs_each_request(site):
    """This tests the scene itself."""
    for host in site.hosts:
        assert '"keys"' in host.run(f"curl --disable -sSf https://{PROBE}/")
        assert "Could not resolve host" in host.run(f"curl -sS https://{PROBE}/", check=False)
        assert "unreachable" in host.run(f"ip route get {site.addresses[PROBE]}", check=False)
    assert "403" in site.west.run(f"curl --disable -sS https://{FORBIDDEN}", check=False)
    assert {("west", FORBIDDEN), *((it.name, PROBE) for it in site.hosts)} <= site.proxied()


def test_each_server_serves_while_each_other_leads(mesh):
    first = mesh.leader()
    for leader in sorted(mesh.servers, key=lambda it: it is first):
        peers = json.loads(mesh.get("/v1/operator/raft/configuration"))["Servers"]
        (member,) = (it["ID"] for it in peers if it["Node"] == leader.name)
        mesh.weft(f"operator raft transfer-leader --id {member}")
        mesh.until(lambda leader=leader: mesh.leader() is leader, f"{leader.name} leads")
        for server in mesh.servers:
            at = f"--http-addr https://{server.address}:8501 --ca-file ca.pem"
            mesh.weft(f"kv put asked {leader.name}-{server.name} {at}")
            assert mesh.get("/v1/kv/asked?raw&consistent") == f"{leader.name}-{server.name}"
            assert "BEGIN CERTIFICATE" in mesh.get("/v1/agent/connect/ca/leaf/web", server)
            assert "orders" in mesh.weft(f"proxies {at}")
        assert status(mesh.front, "127.0.0.1:9002") == 200


def test_checks_trust_the_private_root_and_verify_the_name(site, mesh):
    mesh.back.write("billing.pem", site.certify(BILLING))
    mesh.start(mesh.back, "billing", "openssl s_server -quiet -www -accept 443 -cert billing.pem")
    checks = {
        "https": {"HTTP": f"https://{BILLING}/"},
        "tls": {"TCP": f"{BILLING}:443", "TCPUseTLS": True},
        "http": {"HTTP": "http://127.0.0.1:9001/"},
        "wrong-name": {"HTTP": f"https://{mesh.back.address}/"},
    }
    listed = [{"CheckID": name, "Name": name, "Interval": "2s", **it} for name, it in checks.items()]
    mesh.put("/v1/agent/service/register", {"Name": "billing", "Port": 443, "Checks": listed}, mesh.back)

    def are_decided():
        found = {it["CheckID"]: it for it in json.loads(mesh.get("/v1/health/checks/billing"))}
        passing = {name for name, it in found.items() if it["Status"] == "passing"}
        assert passing == {"https", "tls", "http"}, found
        return "mismatch" in found["wrong-name"]["Output"]

    try:
        mesh.until(are_decided, "three checks pass, and one fails")
    finally:
        mesh.weft("services deregister billing", mesh.back)


def allow_ada(mesh, method, config):
    """The method is named as its type. Her login may write the key of that name."""
    mesh.front.write("method.json", json.dumps(config | {"ClaimMappings": {"sub": "name"}}))
    for typed in (
        f"""policy create {method} --rules 'key "{method}" {{ policy = "write" }}'""",
        f"role create {method} --policy {method}",
        f"auth-method create {method} --type {method} --config method.json --max-token-ttl 8h",
        f"""binding-rule create --method {method} --bind-type role --bind-name {method} \
            --selector 'value.name == "ada"'""",
    ):
        mesh.weft(f"acl {typed}")


def assert_only_servers_asked(site, name):
    clients = {client for client, target in site.proxied() if target == name}
    assert clients and clients <= {it.name for it in site.mesh.servers}


def use_login(host, method):
    host.run(f"weft kv put {method} ada")
    assert "key:write" in host.run("weft kv put other ada", check=False)
    host.run("weft logout")


def test_jwt_login_fetches_keys_through_the_proxy(site, mesh):
    allow_ada(mesh, "jwt", {"JWKSURL": f"https://{LOGIN_KEYS}/jwks", "BoundAudiences": ["weft"]})
    for host in mesh.hosts:
        host.write("id.jwt", site.jwt(LOGIN_KEYS))
        host.run("weft login --method jwt --bearer-token-file id.jwt")
        use_login(host, "jwt")
    assert_only_servers_asked(site, LOGIN_KEYS)


def sign_in(site, host, flags=""):
    """Types `weft login`, and opens the address that it prints."""
    host.write("login.log", "")
    login = host.start(f"weft login {flags} >> login.log 2>&1")
    url = site.mesh.until(
        lambda: host.run(f"grep -o 'https://{PROVIDER}/.*' login.log"), "it shows an address"
    )
    if (last := site.sign_in(url.strip())).startswith(f"http://{CALLBACK}/"):
        assert "You are signed in" in host.run(f"curl -sS {shlex.quote(last)}"), host.run("cat login.log")
    assert login.wait(TIMEOUT_S) == 0, host.run("cat login.log")


def test_sign_in_reaches_the_provider_through_the_proxy(site, mesh):
    config = {
        "OIDCDiscoveryURL": site.provider.issuer,
        "OIDCClientID": CLIENT_ID,
        "OIDCClientSecret": CLIENT_SECRET,
        "AllowedRedirectURIs": site.provider.redirect_uris,
    }
    allow_ada(mesh, "oidc", config)
    for host in (*mesh.servers, mesh.front):
        sign_in(site, host, f"--oidc-callback-listen-addr {CALLBACK}")
        use_login(host, "oidc")
    sign_in(site, mesh.back)  # it has no browser, so this is the device flow
    use_login(mesh.back, "oidc")
    assert_only_servers_asked(site, PROVIDER)


def test_sidecar_fetches_keys_through_the_proxy(site, mesh):
    keys = {"Remote": {"URI": f"https://{SIDECAR_KEYS}/jwks"}}
    write(
        mesh,
        {"Kind": "service-defaults", "Name": "reports", "Protocol": "http"},
        {
            "Kind": "jwt-provider",
            "Name": "sso",
            "Audiences": ["*"],
            "Issuer": f"https://{SIDECAR_KEYS}",
            "JSONWebKeySet": keys,
        },
        {
            "Kind": "service-intentions",
            "Name": "reports",
            "JWT": {"Providers": [{"Name": "sso"}]},
            "Sources": [{"Name": "reader", "Action": "allow"}],
        },
    )
    mesh.admit(mesh.back, "reports")
    mesh.admit(mesh.front, "reader")
    mesh.back.run("weft enable reports --port 9001 --check-http /")
    mesh.front.run("weft enable reader --upstream reports=9003")

    def call(token):
        return status(mesh.front, f"--oauth2-bearer {token} 127.0.0.1:9003")

    mesh.until(lambda: call(site.jwt(SIDECAR_KEYS)) == 200, "the sidecar accepts a JWT")
    assert call(site.jwt(SIDECAR_KEYS, rsa.generate_private_key(65537, 2048))) == 401
    assert ("vm1", SIDECAR_KEYS) in site.proxied()


def start_gateway(mesh, host, kind, settings, flags=""):
    mesh.weft(f"gateway token {kind} {flags} --out {kind}.token", host)
    host.write(f"/etc/weft/gateways/{kind}.env", settings)
    host.run(f"install -m 600 {kind}.token /etc/weft/gateways && systemctl enable --now weft-gateway@{kind}")


def test_ingress_gets_an_acme_certificate(site, mesh):
    tls = {"Certificates": [{"Kind": "acme-certificate", "Name": "shop"}]}
    listeners = [
        {"Name": "http", "Port": 9080, "Protocol": "http", "RedirectToHTTPS": True},
        {"Name": "https", "Port": 9443, "Protocol": "http", "TLS": tls},
    ]
    order = {"Hostnames": [SHOP], "Directory": f"https://{ACME}/dir", "AcceptTerms": True}
    route = {"Hostnames": [SHOP], "Rules": [{"Services": [{"Name": "orders"}]}]}
    write(
        mesh,
        {"Kind": "service-defaults", "Name": "orders", "Protocol": "http"},
        {"Kind": "acme-certificate", "Name": "shop", **order},
        {"Kind": "api-gateway", "Name": "api-gateway", "Listeners": listeners},
        {"Kind": "http-route", "Name": "shop", "Parents": [{"Name": "api-gateway"}], **route},
    )
    mesh.weft("intention create api-gateway orders")
    start_gateway(mesh, mesh.front, "ingress", "WEFT_API=true\nWEFT_BIND=0.0.0.0\n", "--api")
    site.outside.run(f"curl -sSf --cacert root.pem -o pebble.pem https://{ACME}:15000/roots/0")
    visit = f"curl -sSf --max-time 20 --cacert pebble.pem https://{SHOP}/"
    assert "examples/" in mesh.until(lambda: site.outside.run(visit), "a visitor trusts the site")
    assert_only_servers_asked(site, ACME)


def test_peering_carries_a_call_directly_and_through_gateways(site, mesh):
    west = site.west
    mesh.start(west, "stock", f"{APPLICATION} 9001")
    mesh.weft(f"machine add {west.name} stock", west)
    west.run("weft enable stock --port 9001")
    mesh.front.write("east.token", mesh.weft("peering invite east", west))
    mesh.weft("peering accept east.token --name west")
    exports = [{"Name": "stock", "Consumers": [{"Peer": "east"}]}]
    sources = [{"Name": "buyer", "Peer": "east", "Action": "allow"}]
    write(
        mesh,
        {"Kind": "exported-services", "Name": "default", "Services": exports},
        {"Kind": "service-intentions", "Name": "stock", "Sources": sources},
        at=west,
    )
    mesh.admit(mesh.front, "buyer")
    mesh.front.run("weft enable buyer --upstream stock@west=9004")
    mesh.until(lambda: status(mesh.front, "127.0.0.1:9004") == 200, "buyer calls stock@west")

    for host in (mesh.back, west):
        start_gateway(mesh, host, "mesh", f"WEFT_WAN_ADDRESS={host.address}:8444\n")
        write(mesh, {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}}, at=host)
    write(mesh, {"Kind": "service-defaults", "Name": "buyer", "MeshGateway": {"Mode": "local"}})

    def passes_gateways():
        said = mesh.weft("peering status west")
        assert "ACTIVE" in said and f"through our gateway {mesh.back.address}:8443" in said, said
        assert status(mesh.front, "127.0.0.1:9004") == 200
        return mesh.front.run(f"ss -Htn state established dst {mesh.back.address}:8443")

    mesh.until(passes_gateways, "the stream and the calls pass the gateways")


def test_no_node_was_marked_as_failed(mesh):
    mesh.until(lambda: not mesh.ailments(), "doctor is content")
    assert status(mesh.front, "127.0.0.1:9002") == 200
    journals = "".join(it.journal() for it in mesh.servers)
    assert "agent is alive" in journals
    assert re.findall(".*marking its node as failed.*", journals) == []


def test_dns_on_all_addresses_answers_from_the_address_asked(site, mesh):
    """dig drops an answer from another address, as a container's resolver does."""
    vm, second = mesh.back, "10.0.0.200"
    vm.write("/etc/weft/dns.token", mesh.token("dns", READ_ALL))
    vm.write(
        "/etc/systemd/system/weft-agent.service.d/dns.conf",
        "[Service]\nLoadCredential=dns-token:/etc/weft/dns.token\n"
        "Environment=WEFT_CLIENT_ADDRESS=0.0.0.0 WEFT_DNS_TOKEN_FILE=%t/credentials/%n/dns-token\n",
    )
    vm.run(f"ip addr add {second}/24 dev eth0 && systemctl daemon-reload && systemctl restart weft-agent")
    ask = "dig +short +notcp -p 8600 vm2.node.consul @"
    mesh.until(lambda: site.edge.run(ask + vm.address), "the agent answers")
    assert site.edge.run(ask + second) == f"{mesh.front.address}\n"


def test_every_process_of_weft_has_the_variables(site):
    for host in site.hosts:
        pids = host.run("grep -ls '/weft-.*[.]service' /proc/[0-9]*/cgroup | cut -d/ -f3").split()
        assert pids
        for pid in pids:
            variables = host.run(f"cat /proc/{pid}/environ").split("\0")
            assert f"https_proxy={PROXY}" in variables
            assert not [it for it in variables if it.lower().startswith("no_proxy=")]


def test_no_journal_has_a_traceback_or_a_secret(site):
    for host in site.hosts:
        assert re.findall(f".*(?:Traceback|{PASSWORD}|{CLIENT_SECRET}).*", host.journal()) == []


def test_proxy_has_seen_each_outside_name_and_no_inner_address(site):
    assert {target for _, target in site.proxied()} == {*OUTSIDE_NAMES, FORBIDDEN}
