"""Today's servers and agent, with data that uses every feature level."""

import base64
import io
import json
import shutil
import sys
import time
from contextlib import closing, contextmanager
from itertools import product
from pathlib import Path

from registry.config_entries.levels import required_level
from registry.levels import FeatureLevel

from registry.backup.verification import load
from registry.catalog.tables.changes import APPLIED, CHANGES
from registry.catalog.tables.config_entries import CONFIG_ENTRIES
from registry.catalog.tables.imported_acl import IMPORTED_ACL
from registry.intentions.entry import list_entries
from registry.raft.messages import EntryKind
from registry.replica.disk import DirectoryDisk
from registry.replica.wal import Wal
from tests.support.identity import mock_oidc
from tests.support.identity.external_ca import ExternalAuthority, pem
from tests.support.identity.pki import self_signed_pem
from tests.support.identity.tokens import jwks, public_pem, token
from tests.support.processes import Child, free_port
from tests.support.real_processes import sample_cluster_data
from tests.support.real_processes.agents import Agent
from tests.support.real_processes.servers import LoopbackServers, Server
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft.kernel.files import write_private
from weft.pb.catalog.v1.command_pb2 import Command
from weft_cli.client.api import ApiClient
from weft_cli.program import run

RULES = 'service_prefix "" { policy = "write" intentions = "write" }'
METHOD = {"JWTValidationPubKeys": [public_pem("p256")], "JWTSupportedAlgs": ["ES256"]}
KEY_SET = base64.b64encode(jwks("p256").encode()).decode()
SCOPED = {"Name": "idp", "VerifyClaims": [{"Path": ["scope"], "Word": "read"}]}
SUBSETS = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")}


def entry(kind, name, **fields):
    return {"Kind": kind, "Name": name, **fields}


def entries():
    """Most have the newest level of their fields, so each of the later levels needs an entry of its own."""
    certificate, key = (it.decode() for it in self_signed_pem())
    sources = [
        {"Name": "web", "Action": "allow"},
        {"Name": "job", "Action": "deny"},
        {"Name": "gateway", "Permissions": [{"Action": "allow", "GRPC": {"Service": "shop.Orders"}}]},
        {"Name": "web", "Peer": "west", "Action": "allow"},
        {"Name": "web", "SamenessGroup": "shops", "Action": "deny"},
    ]
    listener = {"Name": "https", "Port": free_port(), "Protocol": "http"}
    rule = {"Filters": {"Buffering": True}, "Services": [{"Name": "shop"}]}
    nowhere = f"https://127.0.0.1:{free_port()}/directory"
    return [
        entry("proxy-defaults", "global", AccessLogs={"GRPCMessage": True}),
        entry("service-defaults", "orders", Protocol="grpc", MaxInboundRequests=8),
        entry("service-defaults", "member", TransparentProxy={"DialedDirectly": True}),
        entry("service-defaults", "db", TCPIdleTimeout="1h"),
        entry("mesh", "mesh", AllowEnablingPermissiveMutualTLS=True),
        entry("service-defaults", "legacy", MutualTLSMode="permissive"),
        entry("sameness-group", "shops", Members=[{"Peer": "west"}]),
        entry("exported-services", "default", Services=[{"Name": "orders", "Consumers": [{"Peer": "west"}]}]),
        entry("service-intentions", "orders", Sources=sources),
        entry("default-intention", "db", Action="audit"),
        entry("jwt-provider", "idp", JSONWebKeySet={"Local": {"JWKS": KEY_SET}}),
        entry("service-intentions", "locked", JWT={"Providers": [{"Name": "idp"}]}),
        entry("service-intentions", "scoped", JWT={"Providers": [SCOPED]}, Sources=sources[:1]),
        entry("egress", "global", Rules=[{"Name": "pay", "Hosts": ["pay.example"], "Sources": ["web"]}]),
        entry("inline-certificate", "shop", Certificate=certificate, PrivateKey=key),
        entry("acme-certificate", "public", Hostnames=["a.example"], Directory=nowhere, AcceptTerms=True),
        entry("api-gateway", "edge", Listeners=[listener | {"TLS": {"Certificates": [{"Name": "shop"}]}}]),
        entry("http-route", "shop", Parents=[{"Name": "edge"}], Rules=[rule]),
    ]


class PopulatedCluster(LoopbackServers):
    """The cluster dc1 of two servers and an agent, and its peer west. `names` fill the cases' blanks."""

    def start(self):
        self.first = self._server("s1", "--init", f"--audit-log={self.folder / 'audit.log'}")
        self.west = self._server("west", "--init", "--datacenter=west")
        shutil.copy(self.first.data / "keys/management.token", self.folder / "token")
        shutil.copy(self.west.data / "keys/management.token", self.folder / "west.management")
        shutil.copy(self.first.data / "keys/agents.join", self.folder)
        self.second = self._server("s2", f"--join-file={self.first.data / 'keys/servers.join'}")
        xds = free_port()
        flags = f"--server={self.first.told['https']}", f"--join-token-file={self.folder / 'agents.join'}"
        ports = f"--http-port={free_port()}", "--dns-port=-1", f"--xds-port={xds}"
        self.agent = self._start(
            Agent("vm1", self.folder, (*flags, *ports, "--advertise=127.0.0.1", "--ephemeral"))
        )
        lost = Agent("lost", self.folder, (*flags, "--http-port=0", "--dns-port=-1", "--xds-port=-1"))
        self._start(lost)
        eventually(lambda: self.ok("GET", "/v1/catalog/node/lost"), "the node of the agent is listed")
        lost.kill()  # the servers then deregister its node
        self.names = {
            "agent": self.agent.name,
            "xds": xds,
            "https": self.first.told["https"],
            "west": self.west.told["http"],
            "first_server": self.first.server_id,
            "second_server": self.second.server_id,
            "audit_log": self.folder / "audit.log",
            "samples": PROJECT / "tests/samples/migration",
        }

    def _server(self, name, *flags):
        ports = [f"--{kind}-port={free_port()}" for kind in ("http", "https", "grpc", "agent")]
        own = "--bind=127.0.0.1", "--dns-port=-1", "--xds-port=-1", "--reconnect-timeout=10s"
        server = self._start(Server(name, self.folder, (*ports, *own, *flags), port=free_port()))
        eventually((server.data / "keys/services.token").exists, f"{name} is a member")
        return server

    def _start(self, process):
        self.servers.append(process)
        process.start()
        return process

    def api(self, process):
        file = "west.management" if process is self.west else "token"
        return ApiClient(process.told["http"], (self.folder / file).read_text())

    def weft(self, line, server=None):
        """Runs today's command line."""
        api = self.api(server or self.first)
        assert run([*line.split(), f"--http-addr={api.registry}", f"--token={api.token}"]) == 0, line

    @contextmanager
    def supervisor(self):
        """Today's sidecar as a unit runs it, with the state directory `supervised`."""
        ready = self.folder / "supervised.ready"
        flags = (
            *("--service=supervised", f"--sidecar-port={free_port()}", f"--ready-file={ready}"),
            *(f"--state-dir={self.folder / 'supervised'}", f"--token-file={self.folder / 'token'}"),
            f"--http-addr={self.agent.told['http']}",
        )
        # A reload brings the released command's environment, so PYTHONPATH cannot name today's source.
        begin = f"import sys; sys.path[0] = {str(PROJECT)!r}; from weft.cli import main; sys.exit(main())"
        command = [sys.executable, "-c", begin, "sidecar", *flags]
        with Child(command, self.folder / "supervised.log", graceful=False) as child:
            eventually(ready.exists, "the supervisor is ready", child=child)
            yield

    def state(self):
        return load(io.BytesIO(b"".join(self.api(self.first).download("/v1/snapshot", {})))).state

    def ok(self, method, path, body=None):
        """As `Process.ok`, at the first server with its own token."""
        status, _, answer = self.first.call(method, path, body, self.api(self.first).token)
        assert status == 200, f"{method} {path}: {status} {answer.decode()}"
        return json.loads(answer) if answer else None

    def fill(self):
        """The folder is the working directory."""
        self.ok("PUT", "/v1/operator/autopilot/configuration?cas=0", {"MinQuorum": 1})
        sample_cluster_data.store(self)
        self._certify()
        self._peer()
        self._register()
        self._admit()
        self._configure()
        self.ok("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": "kept/atomic", "Value": "MQ=="}}])
        self.weft("operator rotate-key")
        self.weft("backup todays-backup")
        certificate, key = self_signed_pem()
        connect = {"SidecarService": {"Port": free_port()}}
        for name, content in {
            "cert.pem": certificate,
            "key.pem": key,
            "rules.hcl": RULES.encode(),
            "method.json": json.dumps(METHOD).encode(),
            "older.json": json.dumps({"Name": "older", "Port": 9, "Connect": connect}).encode(),
            "kv.json": b'[{"key": "imported", "flags": 0, "value": "MQ=="}]',
            "folder/stock.json": json.dumps(entry("service-defaults", "stock", Protocol="http")).encode(),
        }.items():
            Path(name).parent.mkdir(exist_ok=True)
            write_private(Path(name), content)

    def _certify(self):
        """Only west gets a chain, because `ca rotate` before 0.4.0 cannot drop one. dc1's is in a file."""
        west, company = self.api(self.west), ExternalAuthority.root()
        own = company.sign(self.ok("POST", "/v1/connect/ca/csr")["CSR"])
        Path("chain.pem").write_text(pem(own, company.certificate))
        signed = company.sign(west.call("POST", "/v1/connect/ca/csr")["CSR"])
        west.call("PUT", "/v1/connect/ca/chain", None, {"Certificates": pem(signed, company.certificate)})

    def _peer(self):
        west = self.api(self.west)
        west.call("PUT", "/v1/kv/of-west", raw=b"1")
        first, second = (
            west.call("POST", "/v1/peering/token", None, {"PeerName": it}) for it in ("dc1", "b")
        )
        self.ok("POST", "/v1/peering/establish", {"PeerName": "west", **first})
        write_private(Path("west.token"), second["PeeringToken"].encode())
        eventually(lambda: self.ok("GET", "/v1/peering/west")["State"] == "ACTIVE", "the peering is active")

    def _register(self):
        def sidecar(**proxy):
            return {"Connect": {"SidecarService": {"Port": free_port(), "Proxy": proxy}}}

        def upstream(**fields):
            return [{"DestinationName": "member", "LocalBindPort": free_port(), **fields}]

        agent, called = self.api(self.agent), ("orders", "scoped", "member")
        for it in (
            {"Name": "plain", **sidecar(Upstreams=upstream(DestinationName="shop"))},
            {"Name": "scoped", **sidecar()},
            {"Name": "orders", **sidecar()},
            {
                "Name": "web",
                **sidecar(Upstreams=[it for name in called for it in upstream(DestinationName=name)]),
            },
            {"Name": "follower", **sidecar(Upstreams=upstream(DestinationInstance="member-1"))},
            {"Name": "redirected", **sidecar(Mode="transparent")},
            {"Name": "tagged", "Tags": ["a" * 250]},
            {"Name": "probed", "Check": {"UDP": f"127.0.0.1:{free_port()}", "Interval": "1h"}},
            {"Name": "silent", "Check": {"TTL": "1s"}},
            {"Name": "gone", **sidecar()},
        ):
            agent.call("PUT", "/v1/agent/service/register", None, {"Port": free_port(), **it})
        ports = [{"Name": "sql", "Port": free_port(), "Default": True}, {"Name": "raft", "Port": free_port()}]
        agent.call(
            "PUT", "/v1/agent/service/register", None, {"Name": "member", "ID": "member-1", "Ports": ports}
        )
        eventually(lambda: self.ok("GET", "/v1/catalog/service/member"), "the agent has synced")
        self.ok("GET", "/v1/agent/connect/ca/leaf/native")
        self.ok("PUT", "/v1/catalog/deregister", {"Node": self.agent.name, "ServiceID": "gone"})
        self.ok(
            "PUT",
            "/v1/catalog/register",
            {"Node": "rack", "Address": "192.0.2.8", "Service": {"Service": "a/b"}},
        )
        self.ok("PUT", "/v1/agent/check/register", {"Name": "alias", "AliasNode": self.agent.name})
        udp = {"Name": "ping", "Definition": {"UDP": f"127.0.0.1:{free_port()}", "Interval": "1h"}}
        self.ok("PUT", "/v1/catalog/register", {"Node": "outside", "Address": "192.0.2.9", "Check": udp})
        for name in "cart", "till":
            self.ok("PUT", "/v1/config", entry("service-defaults", name, Protocol="http"))
            self.ok("PUT", "/v1/config", entry("service-resolver", name, DefaultSubset="v1", Subsets=SUBSETS))
        for name, version in product(("shop", "cart", "till"), SUBSETS):
            meta = {"ID": f"{name}-{version}", "Meta": {"version": version}, "Port": free_port()}
            agent.call("PUT", "/v1/agent/service/register", None, {"Name": name, **meta, **sidecar()})

    def _log_in(self, server, person):
        """Returns the ids of the binding rule and of the person's token. The peer gets their role."""
        api, peer = self.api(server), "dc1" if server is self.west else "west"
        api.call("PUT", "/v1/acl/policy", None, {"Name": "team", "Rules": RULES})
        api.call("PUT", "/v1/acl/role", None, {"Name": "developers", "Policies": [{"Name": "team"}]})
        method = {"Name": "corp", "Type": "jwt", "Config": METHOD, "TokenLocality": "global"}
        api.call("PUT", "/v1/acl/auth-method", None, method | {"MaxTokenTTL": "1h"})
        rule = {"AuthMethod": "corp", "BindType": "role", "BindName": "developers"}
        rule_id = api.call("PUT", "/v1/acl/binding-rule", None, rule)["ID"]
        bearer = token({"sub": person, "iat": int(time.time()), "exp": time.time() + 3600})
        write_private(Path(f"{person}.jwt"), bearer.encode())
        login = api.call("POST", "/v1/acl/login", None, {"AuthMethod": "corp", "BearerToken": bearer})
        self.weft(f"acl peer export {peer} developers", server)
        self.weft(f"acl peer accept {peer} --ceiling team", server)
        return rule_id, login["AccessorID"]

    def _admit(self):
        self.names["rule"], self.names["person"] = self._log_in(self.first, "ada")
        self._log_in(self.west, "eve")
        config = mock_oidc.CONFIG | {"OIDCDiscoveryURL": f"https://127.0.0.1:{free_port()}"}
        self.ok("PUT", "/v1/acl/auth-method", {"Name": "sso", "Type": "oidc", "Config": config})
        eventually(lambda: len(self.state()[IMPORTED_ACL]) == 2, "west has shared its role and its token")
        self.weft("acl token block --subject eve")
        self.names["spare_token"] = self.ok("PUT", "/v1/acl/token", {})["AccessorID"]
        self.ok("DELETE", "/v1/join-token/" + self.ok("PUT", "/v1/join-token", {"Node": "vm9"})["ID"])
        for name in "join_token", "other_join_token":
            self.names[name] = self.ok("PUT", "/v1/join-token", {"NodePrefix": "vm", "Reusable": True})["ID"]

    def _configure(self):
        self.names["change"] = self.ok("PUT", "/v1/mesh/apply", {"Entries": entries(), "Owner": "a"})[
            "Number"
        ]
        watched = {"Entries": [entry("service-defaults", "watched", Protocol="http")], "Strict": True}
        self.names["watched"] = self.ok("PUT", "/v1/mesh/apply", watched | {"Watch": "10s"})["Number"]
        self.ok("DELETE", "/v1/config/service-splitter/shop")
        steps = {"Steps": [10, 100], "Interval": "1h", "MaxErrorPercent": 2}
        self.ok("PUT", "/v1/config", entry("service-canary", "shop", ServiceSubset="v2", **steps))
        self.weft("chaos start orders --name slow --delay 1ms --for 1h")

    def levels(self):
        """The levels of the log's commands. A change of entries has a later level, so its rows count too."""
        copy = shutil.copytree(self.first.data / "log", self.folder / "copy", dirs_exist_ok=True)
        with closing(Wal(DirectoryDisk(copy))) as wal:
            log = [it.data for it in wal.recover().entries if it.kind is EntryKind.NORMAL and it.data]
        state = self.state()
        rows = *state[CONFIG_ENTRIES].values(), *list_entries(state).rows
        levels = {Command.FromString(it).version for it in log} | {required_level(it.entry) for it in rows}
        by_table = {CHANGES: FeatureLevel.CHANGES, APPLIED: FeatureLevel.FOLDERS}
        return levels | {level for table, level in by_table.items() if len(state[table])}
