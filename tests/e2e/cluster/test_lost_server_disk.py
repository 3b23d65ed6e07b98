"""The manual's procedure for the keys of the servers, under load. It must fail no call."""

import contextlib
import http.client
import json
import shutil
import sys
import threading
from collections import Counter
from dataclasses import replace

import pytest

from registry.identity.cluster_secrets import ClusterSecrets
from registry.identity.join_text import JoinText, root_pins
from tests.e2e.host_api import api
from tests.e2e.peering import named_app
from tests.support.machines.hosts import lan
from tests.support.refusals import id_in
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

APP = f"{sys.executable} {named_app.__file__}"
KEYS = "/root/data/keys"
# As in a compose file: no agent, but a server's HTTPS port and the files of --share-dir.
COMPOSE = "WEFT_HTTP_TOKEN= WEFT_HTTP_TOKEN_FILE=share/services.token WEFT_CACERT=share/ca.pem"
AS_SERVER = """
import socket, ssl, sys
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
context.load_cert_chain("disk/keys/cert.pem", "disk/keys/key.pem")
context.set_alpn_protocols(["weft-peer"])
with context.wrap_socket(socket.create_connection((sys.argv[1], 8300), 2)) as link:
    try:
        link.recv(1)
    except TimeoutError:
        print("admitted")
"""


def wait(condition, what, within_s=120):
    return eventually(condition, what, within_s, despite=(OSError, AssertionError))


class Site:
    def __init__(self, network):
        self.servers = [network.host(f"s{number}") for number in (1, 2, 3)]
        self.first = self.servers[0]
        self.vms = {name: network.host(name) for name in ("vm1", "vm2", "off")}
        self.west, self.thief = network.host("west"), network.host("thief")
        self._units = {}

    def start(self, host, name, command=None):
        """Without a command, it starts the unit again."""
        command = self._units.setdefault((host.name, name), command)
        host.start(f"echo $$ > {name}.pid && exec env {command}")

    def weft(self, words):
        return self.first.run(f"weft {words}")

    def refusal(self, words):
        said = self.first.run(f"weft {words} || echo refused", check=False)
        assert "refused\n" in said, said
        return said

    def found(self, host, flags):
        self.start(host, "server", f"weft server --init --data-dir data --bind {host.address} {flags}")
        wait(host.path(f"{KEYS}/agents.join").read_text, "the keys")
        self.read_token(host)
        entry = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        wait(lambda: api(host, "PUT", "config", entry | {"MeshGateway": {"Mode": "remote"}}), "a leader")

    def read_token(self, host):
        host.variables = {"WEFT_HTTP_TOKEN": host.path(f"{KEYS}/management.token").read_text().strip()}

    def give_join_token(self, host, flags=""):
        host.write("/root/join", self.weft(f"join-token create --node {host.name} {flags}"))

    def build(self):
        self.first.run("mkdir share")
        self.found(self.first, "--datacenter east --share-dir share")
        self.weft("ca set-config --leaf-ttl 2m --yes")
        self.found(self.west, "--datacenter west")
        for host in self.servers[1:]:
            host.write("/root/token", self.weft("join-token create --server"))
            self.start(host, "server", f"weft server --data-dir data --bind {host.address} --join-file token")
        for host in self.vms.values():
            self.give_join_token(host, "--service orders --service web --gateway mesh")
            agent = f"weft agent --data-dir data --server {self.first.address} --join-token-file join"
            self.start(host, "agent", agent)
        self._run_services()
        self._peer()

    def _run_services(self):
        self.weft("intention create web orders")
        self.weft("intention create web stock")
        for name in ("vm2", "off"):
            run = f"weft run --service orders --port 9001 --state-dir orders -- {APP} 9001 {name}"
            self.start(self.vms[name], "orders", run)
        self.start(self.vms["vm2"], "gateway", "weft gateway mesh --state-dir gateway")
        upstreams = "--upstream orders=9100 --upstream stock=9101"
        self.start(self.vms["vm1"], "web", f"weft sidecar --service web {upstreams} --state-dir web")
        wait(self.first.path("/root/share/services.token").read_text, "the shared token")
        address = f"WEFT_HTTP_ADDR=https://{self.first.address}:8501"
        stock = f"{COMPOSE} {address} weft run --service stock --port 9002 -- {APP} 9002 stock"
        self.start(self.first, "stock", stock)

    def _peer(self):
        self.west.write("/root/peer.token", self.weft("peering invite west"))
        self.west.run("weft peering accept peer.token --name east")
        exports = [{"Name": "orders", "Consumers": [{"Peer": "west"}]}]
        api(
            self.first, "PUT", "config", {"Kind": "exported-services", "Name": "default", "Services": exports}
        )
        self.weft("intention create web@west orders")
        self.start(self.west, "web", "weft sidecar --service web --upstream orders@east=9100")

    def until_well(self):
        def is_well():
            health = api(self.first, "GET", "operator/autopilot/health")
            voters = sum(it["Voter"] and it["Healthy"] for it in health["Servers"])
            orders = api(self.first, "GET", "health/connect/orders?passing")
            return voters == 3 and len(orders) == 2 and not api(self.first, "GET", "health/state/critical")

        wait(is_well, "all is well")

    def shut_down(self, host):
        host.run("kill $(cat orders.pid); while kill -0 $(cat orders.pid); do sleep 0.2; done")
        host.power_off()


def call(host, port):
    with contextlib.closing(http.client.HTTPConnection("orders")) as connection:
        try:
            connection.sock = host.connect(port, 20)
            connection.request("GET", "/")
            answer = connection.getresponse()
            return answer.status, answer.getheader("x-weft-reason", "")
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)


@contextlib.contextmanager
def calling(*upstreams):
    results, over = Counter(), threading.Event()

    def call_on(host, port):
        while not over.wait(0.1):
            results[host.name, port, *call(host, port)] += 1

    for host, port in upstreams:
        wait(lambda host=host, port=port: call(host, port)[0] == 200, f"{host.name} is served at {port}")
    threads = [threading.Thread(target=call_on, args=upstream) for upstream in upstreams]
    for thread in threads:
        thread.start()
    try:
        yield results
    finally:
        over.set()
        for thread in threads:
            thread.join()
        print(results)


def rotate_the_root(site):
    off, killed = site.vms["off"], site.servers[2]
    unused = json.loads(site.weft("join-token create --node later --format json"))["ID"]
    site.shut_down(off)
    killed.cut()
    wait(lambda: site.weft("operator rotate-server-root"), "the root is added")
    killed.run("kill -KILL $(cat server.pid)")
    killed.heal()
    assert "have not confirmed the new root: s3" in site.refusal("operator retire-server-root")
    site.start(killed, "server")

    def names_only_the_absent():
        said = site.refusal("operator retire-server-root")
        return (
            f"written: the machine off is off or cut off; the join token {unused} pins only the old root."
            in said
        )

    wait(names_only_the_absent, "the refusal names the machine and the token")
    off.power_on()
    site.start(off, "agent")
    site.start(off, "orders")
    site.weft(f"join-token delete {unused}")
    wait(lambda: site.weft("operator retire-server-root"), "the old root is retired")


def until_new_token(host, old):
    membership = host.path("/root/data/membership.json")
    wait(lambda: old["SecretID"] not in membership.read_text(), f"{host.name} has a new token")


def replace_the_other_secrets(site, old_tokens):
    first = site.first
    site.weft("operator rotate-key")
    site.weft("operator rotate-management-token --out new.token")
    first.variables = {"WEFT_HTTP_TOKEN": first.path("/root/new.token").read_text().strip()}
    site.weft("ca rotate")
    for row in api(first, "GET", "join-tokens"):
        site.weft(f"join-token delete {row['ID']}")
    for token in old_tokens:
        if name := token["Description"].partition("Agent of ")[2]:
            site.give_join_token(site.vms[name])
            delete = f"acl token delete {token['AccessorID']} --keep-credentials"
            site.weft(f"{delete} --accept {id_in(site.refusal(delete))}")
            until_new_token(site.vms[name], token)
            site.until_well()
        elif "any-service" in str(token.get("Policies")):
            new = api(first, "PUT", "acl/token", {"Policies": token["Policies"]})
            for folder in (KEYS, "/root/share"):
                first.write(f"{folder}/services.token", new["SecretID"])
            wait(lambda token=token: site.weft(f"acl token delete {token['AccessorID']}"), "the token goes")


def test_no_call_fails_and_the_old_disk_opens_nothing(tmp_path):
    with lan(tmp_path) as network:
        site = Site(network)
        site.build()
        site.until_well()
        first, thief, vm1 = site.first, site.thief, site.vms["vm1"]
        with calling((vm1, 9100), (vm1, 9101), (site.west, 9100)) as results:
            site.weft("backup old-backup")
            shutil.copytree(site.servers[1].path(KEYS), thief.path("/root/disk/keys"))
            thief.write("/root/as_server.py", AS_SERVER)
            as_server = f"{sys.executable} as_server.py {first.address}"
            assert "admitted" in thief.run(as_server)
            listed = api(first, "GET", "acl/tokens")
            old_tokens = [api(first, "GET", f"acl/token/{row['AccessorID']}") for row in listed]
            old_tokens = [token for token in old_tokens if token["SecretID"] != "anonymous"]
            old_ca = api(first, "GET", "connect/ca/roots")["ActiveRootID"]

            rotate_the_root(site)
            replace_the_other_secrets(site, old_tokens)

            def has_only_the_new_ca():
                return old_ca not in [root["ID"] for root in api(first, "GET", "connect/ca/roots")["Roots"]]

            wait(has_only_the_new_ca, "the CA's old root retires", 400)
            for host in site.servers[1:]:  # so that everybody must verify a server anew
                host.run("kill $(cat server.pid); while kill -0 $(cat server.pid); do sleep 0.2; done")
                site.start(host, "server")
                site.until_well()
            wait(lambda: "ACTIVE" in site.west.run("weft peering status east"), "the peer is connected")
        assert {key[2] for key in results} == {200}, results
        assert min(results.values()) > 300

        old = ClusterSecrets.read(thief.path("/root/disk/keys/servers.join"))
        new_pem = first.path(f"{KEYS}/ca.pem").read_text()
        assert not set(root_pins(new_pem)) & set(root_pins(old.roots.pem))
        assert "admitted" not in thief.run(as_server, check=False)
        assert len(old_tokens) >= 5
        for token in old_tokens:
            with pytest.raises(AssertionError, match="ACL not found"):
                api(first, "GET", "acl/token/self", token=token["SecretID"])
        join = JoinText.parse(thief.path("/root/disk/keys/agents.join").read_text())
        thief.write("/root/join", str(replace(join, pins=root_pins(new_pem))))
        agent = f"weft agent --data-dir data --server {first.address} --join-token-file join"
        assert "no longer) valid" in thief.run(agent, check=False)
        for host in site.vms.values():
            assert (
                json.loads(host.path("/root/data/membership.json").read_text())["registry_ca_pem"] == new_pem
            )
        for name, unit in (("vm1", "web"), ("vm2", "orders"), ("vm2", "gateway"), ("off", "orders")):
            credential = site.vms[name].path(f"/root/{unit}/credential")
            assert json.loads(credential.read_text())["RegistryCAPEM"] == new_pem
        assert api(site.west, "GET", "peering/east")["PeerCAPems"] == [new_pem]

        site.weft("backup new-backup")
        assert "Verified" not in site.refusal("backup verify new-backup --keys-file old-backup/backup.keys")
        site.weft("backup verify old-backup --keys-file new-backup/backup.keys")
        accept = id_in(site.refusal("snapshot restore old-backup/backup.snap"))
        first.run(f"weft snapshot restore old-backup/backup.snap --accept {accept}; [ $? != 1 ]")
        assert first.path(f"{KEYS}/ca.pem").read_text() == new_pem
        assert "admitted" not in thief.run(as_server, check=False)
