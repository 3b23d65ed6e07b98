"""The life cycle of a cluster's secrets: rotate, then replace, then restore."""

import base64
import json
import os
import re
import shutil
from pathlib import Path

import pytest

from registry.identity.cluster_secrets import STALE_JOIN_FILE, ClusterSecrets
from tests.support.forking import WEFT
from tests.support.other_programs.etcd import running_etcd
from tests.support.processes import Child, free_port
from tests.support.real_processes.released import SECOND_RELEASE, released_weft
from tests.support.real_processes.servers import TOKEN, LoopbackServers, Process, Server, running_servers
from tests.support.refusals import id_in
from tests.support.waiting import eventually
from weft.kernel.files import write_private
from weft_cli.program import run

FILES = ("agents.join", "services.token")


class Agent(Process):
    def command(self):
        return [*self.weft, "agent", "--data-dir", str(self.data), "--node-name", self.name]


class ServersWithOwnKeys(LoopbackServers):
    """Servers that make their own keys. `token` is the operator's file."""

    capsys = None

    @property
    def token(self) -> Path:
        return self.folder / "token"

    def new(self, *flags) -> Server:
        ports = [f"--{kind}-port={free_port()}" for kind in ("http", "https", "grpc", "agent")]
        name = f"s{len(self.servers) + 1}"
        self.servers.append(Server(name, self.folder, (*ports, "--dns-port=-1", *flags), port=free_port()))
        return self.servers[-1]

    def found(self, *flags, weft=None) -> Server:
        server = self.new("--init", *flags)
        server.weft = weft or server.weft
        server.start()
        if weft:
            eventually((server.data / "keys/services.token").exists, "the old version's files")
        assert kept(server, "agents.join"), "the file exists once the server is ready"
        shutil.copy(server.data / "keys/management.token", self.token)
        return server

    def join(self, join_file, *flags) -> Server:
        server = self.new(f"--join-file={join_file}", *flags)
        server.start()
        eventually(lambda: kept(server, "agents.join"), f"{server.name} has joined")
        return server

    def agent(self, server, join_file) -> Agent:
        ports = (f"--http-port={free_port()}", "--dns-port=-1", "--xds-port=-1")
        joins = (f"--server={server.told['https']}", f"--join-token-file={join_file}")
        self.servers.append(Agent(f"vm{len(self.servers)}", self.folder, (*ports, *joins)))
        self.servers[-1].start()
        return self.servers[-1]

    def weft(self, at, *words, code=0) -> str:
        self.capsys.readouterr()
        ended = run([*map(str, words), f"--http-addr={at.told['http']}", f"--token-file={self.token}"])
        said = self.capsys.readouterr()
        assert (ended != 0) == (code != 0), said
        return said.err if code else said.out

    def server_token(self, at, name="token.join") -> Path:
        write_private(self.folder / name, self.weft(at, "join-token", "create", "--server").encode())
        return self.folder / name

    def copy(self, server, name) -> Path:
        return Path(shutil.copy(server.data / "keys" / name, self.folder / f"old-{name}"))

    def rotate(self, at) -> str:
        """Both secrets. Returns the revoked token."""
        before = text(self.token)
        self.weft(at, "operator", "rotate-key")
        self.weft(at, "operator", "rotate-management-token", "--out", self.token)
        return before

    def until_alike(self, *servers) -> None:
        def is_alike():
            found = {ClusterSecrets.read(it.data / "keys/servers.join").rotating for it in servers}
            return len(found) == 1 and found.pop().token == text(self.token)

        eventually(is_alike, "all servers have the same secrets")
        for name in ("operator.key", "management.token"):
            assert len({kept(it, name).split()[0] for it in servers}) == 1

    def until_voters(self, at, count) -> None:
        def has_them():
            status, _, body = at.call("GET", "/v1/operator/raft/configuration", None, text(self.token))
            return status == 200 and sum(it["Voter"] for it in json.loads(body)["Servers"]) == count

        eventually(has_them, f"{count} voters")


def text(path: Path) -> str:
    try:
        return path.read_text().strip()
    except FileNotFoundError:
        return ""


def kept(server, name) -> str:
    return text(server.data / "keys" / name)


def status_of(at, token) -> int:
    return at.call("GET", "/v1/acl/token/self", None, token)[0]


def until_works(at, token) -> None:
    eventually(lambda: status_of(at, token) == 200, f"the token works at {at.name}")


def refusal(server) -> str:
    server.launch()
    eventually(lambda: server.process.exit_code, "it exits")
    return server.said().splitlines()[-1]


def new_key() -> str:
    return base64.b64encode(os.urandom(32)).decode()


def restart(server, files=()) -> None:
    server.stop()
    for name, content in dict(files).items():
        write_private(server.data / "keys" / name, content.encode())
    server.start()


@pytest.fixture
def site(tmp_path, capsys):
    site = ServersWithOwnKeys(tmp_path)
    site.capsys = capsys
    try:
        yield site
    finally:
        site.close()


def test_rotations_reach_every_server_and_revoked_secrets_stay_revoked(site):
    first = site.found("--datacenter=east", f"--share-dir={site.folder}")
    stale, agents_file = site.copy(first, "servers.join"), site.copy(first, "agents.join")
    second, third = site.join(stale), site.join(site.server_token(first))
    assert "unknown, used or expired" in refusal(site.new(f"--join-file={site.folder / 'token.join'}"))
    site.until_voters(first, 3)
    files = [kept(first, name) for name in FILES]
    eventually(lambda: [kept(third, name) for name in FILES] == files, "the same files")
    site.weft(first, "snapshot", "save", site.folder / "old.snap")
    old_key, services = kept(first, "operator.key"), kept(first, "services.token")
    pair = {"Certificate": kept(first, "cert.pem"), "PrivateKey": kept(first, "key.pem")}
    entry = {"Kind": "inline-certificate", "Name": "shop", **pair}
    assert first.call("PUT", "/v1/config", entry, text(site.token))[0] == 200, "one more secret to seal"
    third.kill()

    revoked = [site.rotate(second)]
    agent = site.agent(first, agents_file)
    revoked.append(site.rotate(agent))
    third.start()
    site.until_alike(first, second, third)
    assert old_key not in kept(third, "servers.join") + kept(third, "operator.key")
    addresses = ClusterSecrets.read(first.data / "keys/servers.join").servers
    assert set(addresses) == {first.address, second.address, third.address}

    fourth = site.new(f"--join-file={stale}")
    assert STALE_JOIN_FILE in refusal(fourth)
    site.server_token(first, stale.name)
    fourth.start()
    site.until_voters(first, 4)
    restore = "snapshot", "restore", site.folder / "old.snap"
    refused = site.weft(first, *restore, code=1)
    assert "this removes the agent of vm4" in refused
    site.weft(first, *restore, "--accept", id_in(refused))
    for server in (first, second, third, fourth):
        assert 200 not in {status_of(server, it) for it in revoked}
        until_works(server, text(site.token))
        until_works(server, services)
    site.until_alike(first, second, third, fourth)
    assert not any(secret in site.said() for secret in (*revoked, old_key, text(site.token), services))


def test_old_join_file_still_works_after_manual_rotation(site):
    first = site.found()
    stale, revoked, old, new = (
        site.copy(first, "servers.join"),
        text(site.token),
        kept(first, "operator.key"),
        new_key(),
    )
    write_private(site.token, TOKEN.encode())
    restart(first, {"operator.key": f"{new}\n{old}\n", "management.token": TOKEN})
    eventually(lambda: new in kept(first, "servers.join") and TOKEN in kept(first, "servers.join"), "current")

    second = site.join(stale)
    site.until_alike(first, second)
    assert (status_of(second, revoked), status_of(second, TOKEN)) == (403, 200)
    restart(second, {"operator.key": old, "management.token": revoked})
    eventually(lambda: kept(second, "management.token") == TOKEN, "the stale file is replaced")
    assert (status_of(second, revoked), kept(second, "operator.key")) == (403, new)
    second.stop()
    write_private(second.data / "keys/operator.key", new_key().encode())
    assert "specify the operator key that this cluster was set up with" in refusal(second)


def test_restore_with_old_join_file_keeps_revoked_secrets_revoked(site):
    first = site.found(f"--share-dir={site.folder}")
    stale, revoked = site.copy(first, "servers.join"), text(site.token)
    files = [kept(first, name) for name in FILES]
    site.weft(first, "operator", "rotate-management-token", "--out", site.token)
    current = text(site.token)
    site.weft(first, "snapshot", "save", site.folder / "new.snap")
    first.kill()

    fresh = site.found(f"--join-file={stale}")
    site.weft(fresh, "snapshot", "restore", "--replace-cluster", site.folder / "new.snap")
    assert (status_of(fresh, revoked), status_of(fresh, current)) == (403, 200)
    eventually(lambda: [kept(fresh, name) for name in FILES] == files, "the snapshot's files")
    eventually(lambda: kept(fresh, "management.token") == current, "the file follows")

    write_private(site.token, current.encode())
    site.weft(fresh, "join-token", "delete", files[0].split(".")[1])
    accessor = json.loads(fresh.call("GET", "/v1/acl/token/self", None, files[1])[2])["AccessorID"]
    said = site.weft(fresh, "acl", "token", "delete", accessor, code=1)
    assert "the revocation may be incomplete" in said  # new servers have no record of the later leaves
    eventually(lambda: not any(kept(fresh, name) for name in FILES), "revoked files go")
    restart(fresh)
    site.weft(fresh, "operator", "rotate-key")
    assert not any(kept(fresh, name) for name in FILES)


def test_only_share_dir_makes_a_token_for_all_services_and_only_once(site):
    def ask(method, path):
        status, _, body = server.call(method, path, None, text(site.token))
        assert status == 200, body
        return json.loads(body)

    server = site.found()
    shared = site.folder / "services.token"
    assert not kept(server, "services.token")
    assert [
        policy["Name"] for policy in ask("GET", "/v1/acl/policies") if "weft server" in policy["Description"]
    ] == []
    tokens = ask("GET", "/v1/acl/tokens")

    server.flags += (f"--share-dir={site.folder}",)
    restart(server)
    eventually(lambda: text(shared), "a later start asks for it")
    (made,) = (listed_token for listed_token in ask("GET", "/v1/acl/tokens") if listed_token not in tokens)
    assert (made["Description"], made["SecretID"]) == ("made by weft server --share-dir", text(shared))

    ask("DELETE", f"/v1/acl/token/{made['AccessorID']}")
    ask("DELETE", f"/v1/acl/policy/{made['Policies'][0]['ID']}")
    eventually(lambda: not shared.exists(), "its file goes")
    restart(server, {"agents.join": ""})
    eventually(lambda: kept(server, "agents.join"), "the server has renewed its files")
    assert (ask("GET", "/v1/acl/tokens"), shared.exists()) == (tokens, False)


@pytest.mark.peer("etcd")
def test_servers_share_their_secrets_through_etcd(site):
    with running_etcd(site.folder / "etcd") as etcd:
        consensus = f"--consensus={etcd.url('weft/secrets')}"
        first = site.found(consensus)
        stale = site.copy(first, "servers.join")
        second = site.join(site.server_token(first), consensus)
        second.stop()
        revoked = site.rotate(first)
        assert STALE_JOIN_FILE in refusal(site.new(f"--join-file={stale}", consensus))
        first.stop()
        second.start()
        site.until_alike(first, second)
        until_works(second, text(site.token))
        assert status_of(second, revoked) == 403


def test_upgrade_repairs_join_file_left_stale_by_old_rotation(site):
    first = site.found(weft=released_weft(site.folder, SECOND_RELEASE))
    stale, revoked, files = (
        site.copy(first, "servers.join"),
        text(site.token),
        [kept(first, it) for it in FILES],
    )
    write_private(site.token, TOKEN.encode())
    restart(first, {"management.token": TOKEN})
    eventually(lambda: status_of(first, revoked) == 403, "the old token ends")
    first.weft = Server.weft
    restart(first)
    eventually(lambda: TOKEN in kept(first, "servers.join"), "the file is current")
    second = site.join(stale)
    assert status_of(second, revoked) == 403
    eventually(lambda: [kept(second, it) for it in FILES] == files, "the same files")


def test_rotation_with_custom_certificates_points_to_manual_procedure(site):
    with running_servers(site.folder, 1) as cluster:
        server, new = cluster.servers[0], "a-new-token-for-this-test"
        for command in ("rotate-key", "rotate-server-root"):
            assert "by hand" in site.weft(server, "operator", command, code=1)
        assert "by hand" in site.weft(
            server, "operator", "rotate-management-token", "--out", site.token, code=1
        )
        assert (text(site.token), list(site.folder.glob("token.*"))) == (TOKEN, [])
        site.weft(server, "join-token", "create", "--reusable")
        old, key = text(site.folder / "ca.key"), new_key()
        write_private(site.token, new.encode())
        write_private(site.folder / "ca.key", f"{key}\n{old}".encode())
        restart(server)
        eventually(lambda: "need only the first operator key" in server.said(), "the rotation ends")
        assert "new nodes" in site.weft(server, "join-token", "list")

        write_private(site.token, TOKEN.encode())
        write_private(site.folder / "ca.key", key.encode())
        restart(server)
        until_works(server, new)
        assert status_of(server, TOKEN) == 403
        assert json.loads(server.call("GET", "/v1/join-tokens", None, new)[2]) == []


def roots_of(agent) -> str:
    return json.loads(text(agent.data / "membership.json"))["registry_ca_pem"]


def until_joined(site, agent) -> None:
    def is_joined():
        _, _, body = agent.call("GET", "/v1/agent/membership", None, text(site.token))
        return json.loads(body)["State"] == "joined"

    eventually(is_joined, f"{agent.name} holds its lease", despite=ValueError)


def node_token(site, at, node) -> Path:
    file = site.folder / f"{node}.join"
    write_private(file, site.weft(at, "join-token", "create", "--node", node).encode())
    return file


def sidecar(site, at, name, *flags) -> Child:
    definition, credential = site.folder / f"{name}.json", site.folder / f"{name}.credential"
    if not credential.exists():
        service = {"name": name, "port": free_port(), "connect": {"sidecar_service": {"port": free_port()}}}
        definition.write_text(json.dumps({"service": service}))
        site.weft(at, "services", "register", definition, "--credential", credential)
    ready = site.folder / f"{name}.ready"
    ready.unlink(missing_ok=True)
    command = [*WEFT, "sidecar", f"--credential={credential}", f"--ready-file={ready}", *flags]
    child = Child(command, site.folder / f"{name}.log")
    eventually(ready.exists, f"{name} serves", child=child)
    return child


def test_old_server_root_retires_only_by_consent_and_is_never_trusted_again(site):
    first = site.found()
    on, off = (site.agent(first, node_token(site, first, name)) for name in ("vm1", "vm2"))
    until_joined(site, off)
    off.stop()
    old_keys, state = site.copy(first, "servers.join"), f"--state-dir={site.folder / 'web.state'}"
    site.weft(first, "snapshot", "save", site.folder / "old.snap")
    retire = ("operator", "retire-server-root")
    with sidecar(site, first, "web", state), sidecar(site, first, "forgetful"):
        assert "unchanged" not in site.weft(first, "operator", "rotate-server-root")
        assert "unchanged" in site.weft(first, "operator", "rotate-server-root")
        assert STALE_JOIN_FILE in refusal(site.new(f"--join-file={old_keys}"))
        second = site.join(site.server_token(first))
        said = site.weft(second, *retire, code=1)
        named = re.findall(r"the (?:machine|proxy of|agent of) (\S+)", said)
        assert named == ["vm2", "dc1/s1/forgetful"], said
        site.weft(second, *retire, "--accept", id_in(said))
        assert "unchanged" in site.weft(first, *retire)
        new = kept(first, "ca.pem")
        assert new.count("BEGIN") == 1
        assert new not in ClusterSecrets.read(old_keys).roots.pem
        eventually(
            lambda: roots_of(on).strip() == kept(second, "ca.pem") == new, "all have only the new root"
        )
    with sidecar(site, first, "web", state):
        eventually(
            lambda: b"synced" in first.call("GET", "/v1/mesh/proxies", None, text(site.token))[2], "web"
        )

    node_token(site, first, "vm2")
    off.start()
    until_joined(site, off)
    first.call("PUT", "/v1/snapshot", (site.folder / "old.snap").read_bytes(), text(site.token))
    assert "snapshot" in first.said()
    assert "unchanged" in site.weft(first, *retire)
    assert kept(first, "ca.pem") == new

    for server in (second, first):
        server.kill()
    shutil.rmtree(first.data)
    first.flags = (*first.flags, f"--join-file={old_keys}")
    first.start()

    def refuses_the_old_root():
        return b"has not signed" in on.call("GET", "/v1/agent/membership", None, text(site.token))[2]

    eventually(refuses_the_old_root, "the agent ignores the pin of its old join token")
    assert roots_of(on).strip() == new
