"""Three clusters of real processes share a role. North keeps its log in etcd."""

import json
import time
from contextlib import chdir

import pytest

from ca.operator_key import generate_file
from tests.e2e.holding_app import get
from tests.e2e.peering import named_app
from tests.support.forking import WEFT
from tests.support.identity.tokens import public_pem, token
from tests.support.other_programs.etcd import running_etcd
from tests.support.processes import Processes, free_port
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.servers import TOKEN
from tests.support.waiting import eventually
from weft.kernel.files import write_private
from weft_cli.program import run

RULES = 'service_prefix "" { policy = "write" intentions = "write" }'
NAMES = "east", "west", "north"


class Clusters:
    """`--cluster NAME` has ada's login of east, and `--cluster NAME-admin` that cluster's management
    token."""

    def __init__(self, folder, processes, capsys):
        self.folder, self.processes, self.capsys = folder, processes, capsys
        self.ports = {}

    def weft(self, line, *more, code=0):
        self.capsys.readouterr()
        assert run([*line.split(), *more]) == code, self.capsys.readouterr()
        return self.capsys.readouterr()

    def spawn(self, name, line, program=WEFT):
        self.processes.start(name, [*program, *line.split()])

    def start(self, name, flags="--init", program=WEFT):
        port, keys = free_port(), self.folder / name / "keys"
        ports = " ".join(f"--{it}-port={free_port()}" for it in ("server", "http", "grpc", "agent"))
        own = (
            f"--datacenter={name} --data-dir={keys.parent} --bind=127.0.0.1 --dns-port=-1 --https-port={port}"
        )
        self.spawn(name, f"server {own} {ports} {flags}", program)
        if flags == "--init":
            eventually((keys / "agents.join").exists, f"{name} has a leader", 60)
        address = f"--http-addr https://127.0.0.1:{port} --ca-file {keys}/ca.pem"
        self.weft(f"cluster write {name}-admin {address} --token-file {keys}/management.token")
        self.weft(f"cluster write {name} {address}" + " --login-at east" * (name != "east"))
        eventually(lambda: not run(["peering", "list", f"--cluster={name}-admin"]), f"{name} serves", 60)
        self.weft(f"acl policy create team --cluster {name}-admin --rules", RULES)
        self.ports[name] = port
        return port

    def start_on_etcd(self, name, url):
        (keys := self.folder / name / "keys").mkdir(parents=True, mode=0o700)
        keys.parent.chmod(0o700)
        with chdir(keys):
            self.weft("tls ca create")
            self.weft(f"tls cert create --datacenter {name} --node n1 --address 127.0.0.1")
        (keys / "weft-server-ca.pem").rename(keys / "ca.pem")
        generate_file(keys / "ca.key")
        write_private(keys / "management.token", TOKEN.encode())
        files = {
            "tls-ca": "ca.pem",
            "tls-cert": f"{name}-server-n1.pem",
            "tls-key": f"{name}-server-n1-key.pem",
        }
        files |= {"ca-key-file": "ca.key", "management-token-file": "management.token"}
        flags = " ".join(f"--{flag}={keys / file}" for flag, file in files.items())
        self.start(name, f"--node-name=n1 --consensus={url} {flags}")

    def peer(self, name):
        (self.folder / "peer.token").write_text(self.weft(f"peering invite {name} --cluster east-admin").out)
        self.weft(f"peering accept peer.token --cluster {name}-admin")

    def shop(self, name):
        """Returns the port on which the service calls itself."""
        app, upstream = free_port(), free_port()
        self.processes.start_python(f"{name}-app", named_app.__name__, str(app), name)
        flags = f"--port={app} --upstream=shop={upstream} --sidecar-port={free_port()} --drain-timeout=0"
        self.spawn(f"{name}-shop", f"sidecar --service=shop {flags} --cluster={name}-admin")
        return upstream


@pytest.fixture
def clusters(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WEFT_LOGIN_FILE", str(tmp_path / "login.json"))
    config = {
        "BoundAudiences": ["*"],
        "JWTValidationPubKeys": [public_pem("p256")],
        "JWTSupportedAlgs": ["ES256"],
    }
    (tmp_path / "corp.json").write_text(json.dumps(config))
    (tmp_path / "ada.jwt").write_text(token({"sub": "ada", "iat": int(time.time())}))
    with Processes(tmp_path) as processes:
        made = Clusters(tmp_path, processes, capsys)
        made.start("east")
        for line in (
            "role create developers --policy team",
            "auth-method create corp --config corp.json --token-locality global",
            "binding-rule create --method corp --bind-type role --bind-name developers --selector any",
        ):
            made.weft(f"acl {line} --cluster east-admin")
        yield made


@pytest.mark.peer("etcd")
def test_login_config_apply_and_token_revocation_work_across_peered_clusters(clusters, tmp_path):
    weft = clusters.weft
    with running_etcd(tmp_path / "etcd") as etcd:
        clusters.start("west")
        clusters.start_on_etcd("north", etcd.url("north"))
        ports = {name: clusters.shop(name) for name in NAMES}
        for name in NAMES[1:]:
            clusters.peer(name)
            weft(f"acl peer accept east --ceiling team --cluster {name}-admin")
            weft(f"acl peer export {name} developers --cluster east-admin")
        weft("login --cluster east --method corp --bearer-token-file ada.jwt")
        for name, port in ports.items():
            eventually(
                lambda it=name: not run(["acl", "token", "read", f"--cluster={it}"]), "the login works"
            )
            eventually(lambda it=port: get(it)[0] == 403, "the call is denied", 60)

        sources = [{"Name": "shop", "Peer": it, "Action": "allow"} for it in NAMES]
        (tmp_path / "mesh").mkdir()
        entry = {"Kind": "service-intentions", "Name": "shop", "Sources": sources}
        (tmp_path / "mesh/shop.json").write_text(json.dumps(entry))
        weft("apply mesh --cluster east,west,north")
        weft("plan mesh --cluster east,west,north")
        for name, port in ports.items():
            eventually(lambda it=port, name=name: get(it) == (200, name.encode()), "the call is allowed")
        assert "ada at idp from east" in weft("config history --cluster north-admin").out

        began = time.monotonic()
        assert "Confirmed by north, west" in weft("acl token delete --subject ada --cluster east-admin").err
        for name in NAMES:
            assert "ACL not found" in weft(f"catalog services --cluster {name}", code=1).err
        print(f"refused everywhere after {time.monotonic() - began:.2f} s")


def test_revocation_through_an_agent_ends_what_a_peer_on_the_previous_release_knows(clusters, tmp_path):
    weft, port = clusters.weft, free_port()
    clusters.start("west", program=released_weft(tmp_path))
    own = f"--data-dir={tmp_path}/agent --node-name=a1 --http-port={port} --dns-port=-1 --advertise=127.0.0.1"
    joins = f"--server=127.0.0.1:{clusters.ports['east']} --join-token-file={tmp_path}/east/keys/agents.join"
    clusters.spawn("agent", f"agent {own} {joins}")
    clusters.peer("west")
    weft("acl peer accept east --ceiling team --cluster west-admin")
    weft("acl peer export west developers --cluster east-admin")
    weft(f"cluster write agent --http-addr 127.0.0.1:{port} --login-at east")
    weft(f"cluster write vm --http-addr 127.0.0.1:{port} --token-file {tmp_path}/east/keys/management.token")
    weft("login --cluster east --method corp --bearer-token-file ada.jwt")
    (tmp_path / "shop.json").write_text('{"Name": "shop", "Port": 1, "Connect": {"SidecarService": {}}}')
    for name in "agent", "west":
        eventually(lambda it=name: not run(["acl", "token", "read", f"--cluster={it}"]), "she is known", 60)
        weft(f"services register shop.json --credential {name}.credential --cluster {name}")

    said = weft(
        "acl token delete --everything --subject ada --cluster vm,west-admin --format json", code=1
    ).out
    at_home, at_peer = json.loads(said)["Clusters"]
    assert at_home["Credentials"] == ["east/a1/shop"]
    assert [it.rpartition("/")[2] for it in at_peer["Credentials"]] == ["shop"]
    left = {(it["Kind"], it["Cluster"]) for it in json.loads(said)["Survivors"] if it["Kind"] != "cut-off"}
    # The command cannot know that the address of east is in the cluster of the agent.
    assert left == {("login", "vm"), ("unasked", "east-admin")}
