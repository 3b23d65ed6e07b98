"""Secret files under the shipped units, placed and renewed as docs/reference/files.md says."""

import json
import re
import shutil
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from registry.replica.peer_tls import PeerTls
from tests.support.control_plane.cluster import peer_tls
from tests.support.machines.nspawn_container import Booted
from tests.support.plugins import external_programs
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer(name) for name in ("systemd-nspawn", "debootstrap", "etcd", "etcdctl")]
ETCD_PAGE = (PROJECT / "docs/operating/etcd.md").read_text()
NAMES = ("127.0.0.1", "etcd-1", "etcd-2", "etcd-3")
ETCD = (
    "etcd --data-dir /root/etcd --listen-client-urls https://127.0.0.1:2379 --bcrypt-cost 4 "
    "--advertise-client-urls https://127.0.0.1:2379 --client-cert-auth --trusted-ca-file /root/etcd-ca.pem "
    "--cert-file /root/etcd-cert.pem --key-file /root/etcd-key.pem"
)
ETCDCTL = "etcdctl --endpoints 127.0.0.1:2379 --cacert etcd-ca.pem --cert etcd-cert.pem --key etcd-key.pem"
SERVER_TOML = """
bind = "127.0.0.1"
init = true
dns_token_file = "/etc/weft/server-dns.token"
"""
AGENT_TOML = """
servers = ["127.0.0.1:8501"]
node_name = "vm1"
http_port = 9500
https_port = 9501
dns_port = 9600
tls_cert = "/etc/weft/agent-cert.pem"
tls_key = "/etc/weft/agent-key.pem"
default_token_file = "/etc/weft/default.token"
"""
PAYMENTS = """
import http.server, ssl
context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile="/root/pay-ca.pem")
context.verify_mode = ssl.CERT_REQUIRED
context.load_cert_chain("/root/pay-cert.pem", "/root/pay-key.pem")
server = http.server.HTTPServer(("127.0.0.1", 9443), http.server.SimpleHTTPRequestHandler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""
FETCH = """
import ssl, sys, urllib.request
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_verify_locations(sys.argv[2])
print(urllib.request.urlopen(sys.argv[1], timeout=5, context=context).read().decode())
"""


def sh(machine: Booted, script: str) -> str:
    token = "WEFT_HTTP_TOKEN_FILE=/var/lib/weft-server/keys/management.token"
    return machine.run("env", token, "sh", "-ec", f"cd /root\n{script}")


def until_it_works(machine: Booted, script: str) -> str:
    return eventually(lambda: sh(machine, script) or "done", script, despite=AssertionError)


def renew_tls(machine: Booted, name: str, user: str) -> None:
    """Makes a new root with a leaf. Leaves them in /root, and installs copies for the unit's user."""
    made: PeerTls = peer_tls()(*NAMES)
    for part, content in (("ca", made.roots_pem), ("cert", made.chain_pem), ("key", made.key_pem)):
        machine.write(f"/root/{name}-{part}.pem", content.decode(), "0600")
        sh(machine, f"install -D -o {user} -m 600 {name}-{part}.pem /etc/weft/{name}-{part}.pem")


def install_etcd_password(machine: Booted, password: str) -> None:
    machine.write("/root/etcd-password", f"{password}\n", "0600")
    sh(machine, "\n".join(re.findall(r"^    (install .*)", ETCD_PAGE, re.M)))


@pytest.fixture(scope="module")
def machine(weft_tree: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Booted]:
    """A server whose log is in an etcd that wants a certificate and a password."""
    for program in ("etcd", "etcdctl"):
        shutil.copy(external_programs.require(program), weft_tree / "usr/local/bin")
    there = Booted(weft_tree, tmp_path_factory.mktemp("booted") / "nspawn.log")
    try:
        there.write("/etc/hosts", f"{' '.join(NAMES)} localhost\n")
        there.write("/root/fetch.py", FETCH)
        renew_tls(there, "etcd", "weft-server")
        sh(there, f"systemd-run --unit store {ETCD}")
        until_it_works(there, f"{ETCDCTL} user add root:root-secret")
        (grant,) = re.findall(r"^    etcdctl (role grant-permission .*)", ETCD_PAGE, re.M)
        for typed in (
            *("role add root", "user grant-role root root"),
            *("user add weft:first", "role add weft", "user grant-role weft weft", grant, "auth enable"),
        ):
            sh(there, f"{ETCDCTL} {typed}")
        install_etcd_password(there, "first")
        there.write("/root/dns.token", str(uuid.uuid4()), "0600")
        sh(there, "install -o weft-server -m 600 dns.token /etc/weft/server-dns.token")
        (url,) = re.findall(r'^consensus = "(.*)"', ETCD_PAGE, re.M)
        url += "&cert=/etc/weft/etcd-cert.pem&key=/etc/weft/etcd-key.pem"
        there.write("/etc/weft/server.toml", f'{SERVER_TOML}consensus = "{url}"\n')
        there.start("weft-server")
        until_it_works(there, "weft kv put first 1")
        yield there
    finally:
        there.close()


def test_server_follows_etcds_renewed_password_and_certificates_without_a_restart(machine: Booted) -> None:
    pid = machine.shows("weft-server", "MainPID")
    sh(machine, f"echo second | {ETCDCTL} --user root:root-secret user passwd weft --interactive=false")
    install_etcd_password(machine, "second")
    renew_tls(machine, "etcd", "weft-server")
    sh(machine, "systemctl restart store")
    until_it_works(machine, "weft kv put second 2")
    assert machine.shows("weft-server", "MainPID") == pid


@pytest.mark.long
def test_agent_reads_its_key_its_token_and_a_private_definition(machine: Booted) -> None:
    sh(machine, "weft join-token create --node vm1 | install -m 600 /dev/stdin /etc/weft/join-token")
    token = sh(machine, "cat $WEFT_HTTP_TOKEN_FILE")
    machine.write("/root/orders.json", json.dumps({"service": {"name": "orders", "token": token}}), "0600")
    sh(machine, "install -D -o weft-agent -m 600 orders.json /etc/weft/agent.d/orders.json")
    sh(machine, "install -o weft-agent -m 600 $WEFT_HTTP_TOKEN_FILE /etc/weft/default.token")
    machine.write("/etc/weft/agent.toml", AGENT_TOML)
    for _ in ("first", "renewed"):
        renew_tls(machine, "agent", "weft-agent")
        sh(machine, "systemctl restart weft-agent")
        until_it_works(
            machine, "python3 fetch.py https://127.0.0.1:9501/v1/catalog/services agent-ca.pem | grep orders"
        )


@pytest.mark.long
def test_egress_gateway_follows_its_renewed_key_without_a_restart(machine: Booted) -> None:
    files = {f"{field}File": f"/etc/weft/pay-{field.lower()}.pem" for field in ("CA", "Cert", "Key")}
    entry = {
        "Kind": "terminating-gateway",
        "Name": "terminating-gateway",
        "Services": [{"Name": "payments", **files}],
    }
    machine.write("/root/gateway.json", json.dumps(entry))
    machine.write("/root/payments.py", PAYMENTS)
    renew_tls(machine, "pay", "weft-gateway")
    sh(
        machine,
        """
        systemd-run --unit payments --working-directory /usr/share/weft python3 /root/payments.py
        weft services register --name payments --address 127.0.0.1 --port 9443
        weft config write gateway.json
        weft intention create web payments
        install -D -m 600 $WEFT_HTTP_TOKEN_FILE /etc/weft/gateways/egress.token
        systemctl start weft-gateway@egress
        weft enable web --upstream payments=9002
        """,
    )
    call = "python3 fetch.py http://127.0.0.1:9002/ pay-ca.pem | grep examples/"
    until_it_works(machine, call)
    pid = machine.shows("weft-gateway@egress", "MainPID")
    renew_tls(machine, "pay", "weft-gateway")
    sh(machine, "systemctl restart payments")
    until_it_works(machine, call)
    assert machine.shows("weft-gateway@egress", "MainPID") == pid
