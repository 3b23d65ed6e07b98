"""The files that releases wrote open whole. `tests/samples/record.py` takes them from throwaway clusters."""

import base64
import gzip
import io
import json
from dataclasses import asdict

import pytest

from ca.sealing import Keyring, OperatorKey
from registry.agent.join.errors import OldServer
from registry.agent.join.files import MembershipFiles
from registry.agent.join.known_lineage import KnownLineage
from registry.agent.join.machine_identity import MachineIdentity
from registry.agent.sync.store import Store
from registry.agent.sync.tokens import TokenStore
from registry.backup.dated import dated_copies
from registry.backup.verification import load, verify_ca_key
from registry.catalog.tables.acl_auth_methods import AUTH_METHODS
from registry.catalog.tables.authority import AUTHORITY
from registry.catalog.tables.makers import MAKERS
from registry.catalog.tables.restore_parts import RESTORE_PARTS
from registry.catalog.tables.services import SERVICES
from registry.identity.cluster_secrets import ClusterSecrets
from registry.identity.machine_access import MachineAccess
from registry.local_services import definitions
from sidecar.config.state_dir import StateDir
from tests.samples.logs import read_sample
from tests.support.real_processes.released import RELEASES
from tests.support.real_processes.servers import TOKEN
from weft.api_client import login_store
from weft.identity import credential
from weft.kernel.files import read_token, write_private
from weft.protocol.lineage import Lineage
from weft.protocol.machines import subject_of_secret
from weft.proxy_rules.claims import claims_of
from weft_cli.program import run
from weft_cli.units import application, records, systemd
from weft_instance.discovery.state import restore
from weft_instance.supervisor import picked_ports

COMMITS = [release[:8] for release in RELEASES]
since_0_3_0 = pytest.mark.parametrize("folder", COMMITS[3:], indirect=True)
since_0_4_0 = pytest.mark.parametrize("folder", COMMITS[4:], indirect=True)
since_0_5_0 = pytest.mark.parametrize("folder", COMMITS[5:], indirect=True)
since_0_6_0 = pytest.mark.parametrize("folder", COMMITS[6:], indirect=True)


def unpack(name, tmp_path, monkeypatch):
    for path, content in read_sample(name).items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        write_private(tmp_path / path, content)
    monkeypatch.setenv("WEFT_LOGIN_FILE", str(tmp_path / "login.json"))
    return tmp_path


@pytest.fixture(params=COMMITS[2:])
def folder(tmp_path, request, monkeypatch):
    """The files of a cluster after one key rotation. The first two releases have no `weft backup`."""
    return unpack(f"files-{request.param}", tmp_path, monkeypatch)


@pytest.fixture(params=COMMITS)
def machine(tmp_path, request, monkeypatch):
    """The files of the agent vm1, which has `orders` from a definition file, and of the sidecar of `web`."""
    return unpack(f"machine-{request.param}", tmp_path, monkeypatch)


@pytest.mark.parametrize("commit", COMMITS)
def test_snapshot_loads_and_its_ca_key_opens(commit):
    sample = read_sample(f"cluster-{commit}")
    saved = load(io.BytesIO(sample["snapshot"]))
    assert saved.unverified == ()
    assert saved.state[SERVICES].get(("printer", "shop-1")).tags == ("a", "b")
    verify_ca_key(saved, Keyring([OperatorKey(base64.b64decode(sample["operator_key"]))]))


def test_agent_registrations_load_with_their_checks(machine):
    registrations = Store(machine / "agent").load()
    services = {
        registration.service.id: registration.service
        for registration in registrations
        if registration.service
    }
    assert services.keys() == {"orders", "orders-sidecar-proxy", "web", "web-sidecar-proxy"}
    assert [upstream.name for upstream in services["web-sidecar-proxy"].proxy.upstreams] == ["orders"]
    assert {"disk", "service:orders"} <= {
        check.id for registration in registrations for check in registration.checks
    }


def test_agent_tokens_and_membership_load(machine):
    assert TokenStore(machine / "agent", {}, tuple).token_for_service("web") == TOKEN
    loaded = json.loads(json.dumps(asdict(MembershipFiles(machine / "agent").load("vm1"))))
    assert json.loads((machine / "agent/membership.json").read_text()).items() <= loaded.items()


def test_agent_knows_what_its_definition_files_registered(machine):
    written = json.loads((machine / "agent/defined.json").read_text())
    loaded = definitions._load_ids(machine / "agent/defined.json")
    assert loaded.services == set(written["services"]) >= {"orders"}
    assert loaded.all_checks == {*written["checks"], *written.get("sidecar_checks", ())}


def test_sidecar_state_loads_with_its_certificate(machine):
    own = credential.load(machine / "credential")
    state = StateDir(machine / "sidecar", own.instance_key)
    resources, _ = state.load_config()
    assert resources["proxy"].proxy.instance_key == "dc1/vm1/web"
    assert state.load_svid(now=0) is not None


def test_saved_login_is_found(machine):
    ((registry, token),) = json.loads((machine / "login.json").read_text()).items()
    assert login_store.token_for(registry) == token


def test_backup_from_previous_release_passes_verification(folder):
    assert run(["backup", "verify", str(folder)]) == 0


def test_servers_join_file_loads_with_secrets_and_rotation_history(folder):
    written = json.loads((folder / "servers.join").read_text())
    secrets = ClusterSecrets.read(folder / "servers.join")
    rotating = secrets.rotating
    assert (secrets.datacenter, list(secrets.servers)) == ("dc1", written["Servers"])
    assert (secrets.roots.key_pem, rotating.token) == (written["ServerCAKeyPEM"], written["ManagementToken"])
    assert (rotating.generation, rotating.admits_from, len(rotating.retired)) == (2, 2, 1)


def test_agent_machine_identity_file_loads(folder):
    assert (
        json.loads((folder / "place.json").read_text()).items()
        <= asdict(MachineIdentity(folder).saved).items()
    )


def test_sidecar_state_v2_loads_with_named_port(folder):
    assert (folder / "config").read_bytes().startswith(b"weft sidecar state 2\n")
    resources, _ = StateDir(folder, "dc1/s1/web").load_config()
    (target,) = (it.target.id for it in resources.values() if it.target.id)
    assert "orders" in target and "grpc" in target


@since_0_3_0
def test_gateway_state_loads_with_buffering_and_rewrites(folder):
    resources, _ = StateDir(folder / "edge", "dc1/s1/edge").load_config()
    ingress = resources["ingress"].ingress
    (rule,) = ingress.ports[0].listeners[0].rules
    assert (rule.host_rewrite, rule.path_rewrite) == ("a.test", "/b")
    assert (rule.buffering, rule.request_bytes_max, ingress.temp_file_mb) == (True, 1024 * 1024, 64)


@since_0_3_0
def test_agent_membership_loads_with_every_field(folder):
    loaded = json.loads(json.dumps(asdict(MembershipFiles(folder).load("vm1"))))
    assert json.loads((folder / "membership.json").read_text()).items() <= loaded.items()


@since_0_3_0
def test_sidecar_credential_loads_with_every_field(folder):
    loaded = json.loads(credential.load(folder / "credential").to_json())
    assert json.loads((folder / "credential").read_text()).items() <= loaded.items()


@since_0_3_0
def test_named_clusters_are_listed_with_every_setting(folder, capsys):
    assert run(["cluster", "list", "--format=json"]) == 0
    keys = "Name", "Address", "CAFile", "TokenFile", "LoginAt"
    assert [tuple(it[key] for key in keys) for it in json.loads(capsys.readouterr().out)] == [
        ("east", "https://east.test:8501", "/etc/weft/east-ca.pem", "/etc/weft/east.token", ""),
        ("home", "https://home.test:8501", "", "", ""),
        ("west", "https://west.test:8501", "", "", "home"),
    ]


@pytest.mark.parametrize(("folder", "level"), [("bb4b59b5", 45), ("87946284", 49)], indirect=["folder"])
def test_wrapped_backup_loads_with_its_newer_records(folder, level):
    assert b"wrapped record, version 1: " in gzip.decompress((folder / "backup.snap").read_bytes())
    with (folder / "backup.snap").open("rb") as file:
        saved = load(file)
    state = saved.state
    assert (saved.meta.level, saved.unverified, len(state[RESTORE_PARTS])) == (level, (), 0)
    assert state.cluster.datacenter == "dc1" and state[MAKERS] and state[AUTHORITY].pending_key
    assert {it.type for it in state[AUTH_METHODS].values()} == {"jwt", "oidc"}


@since_0_4_0
def test_sidecar_state_loads_with_request_limit_and_claims(folder):
    resources, _ = StateDir(folder, "dc1/s1/web").load_config()
    proxy, (rule,) = resources["proxy"].proxy, resources["intentions"].intentions.rules[:1]
    assert (proxy.max_inbound_requests, proxy.telemetry.access_log_grpc_message) == (8, True)
    word, boolean = claims_of(rule.jwt.providers[0])
    assert (word.word, boolean.boolean) == ("read", True)


@since_0_4_0
def test_agent_lineage_loads_with_its_branch_and_time(folder):
    domain, _, restored_ms = (folder / "LINEAGE").read_text().split("/")
    known = KnownLineage(folder)
    with pytest.raises(OldServer):
        known.admit("s2", Lineage(domain, "another", int(restored_ms) - 1))
    known.admit("s1", Lineage(domain, "", 0))
    known.admit("s3", Lineage(domain, "another", int(restored_ms) + 1))


@since_0_4_0
def test_agent_audit_log_passes_verification(folder):
    assert run(["audit", "verify", str(folder / "audit.log")]) == 0


@since_0_4_0
def test_picked_ports_v1_load(folder):
    written = json.loads((folder / "ports.json").read_text())["ports"]
    assert written.keys() == {"CART_PORT", "ORDERS_ADDR"}
    assert picked_ports._load(folder) == written


@since_0_4_0
def test_drop_ins_of_an_application_are_found_and_removed(folder, monkeypatch):
    monkeypatch.setattr(systemd, "UNITS", folder)
    monkeypatch.setattr(systemd, "reload", lambda: None)
    monkeypatch.setattr(systemd, "stop", lambda *_: None)
    assert len(list(folder.glob("*.d/*.conf"))) == 2
    assert application.detach("web")
    assert not list(folder.glob("*.d"))


@since_0_5_0
def test_discovery_state_v1_loads_with_its_ports_and_registration(folder):
    saved = (folder / "discovery.json").read_bytes()
    written = json.loads(saved)
    state = restore(saved, written["scope"], written["uptime_s"] + 1)
    assert (state.ports.keys(), state.registered.id) == ({"web"}, "cart-7")
    again = json.loads(state.to_json())
    assert written.pop("registered").items() <= again["registered"].items()
    assert written.items() <= again.items()


@since_0_5_0
def test_enabled_instances_are_found_by_their_settings_files(folder, monkeypatch):
    monkeypatch.setattr(systemd, "SETTINGS", folder)
    monkeypatch.setattr(systemd, "UNITS", folder)
    assert [(record.key, record.id, record.port, record.unit) for record in records.enabled()] == [
        ("till", "till-8081", 8081, ""),
        ("till@blue", "blue", 8082, ""),
        ("web", "web-8080", 8080, "shop.service"),
    ]


@since_0_6_0
def test_local_secret_still_fits_its_machine_key(folder):
    key = read_token(MachineAccess("s1", folder).key_file)
    assert subject_of_secret(key, read_token(folder / "kiosk.token")) == "kiosk"


@since_0_6_0
def test_dated_backup_is_listed_and_loads(folder):
    (copy,) = dated_copies(folder)
    with copy.path.open("rb") as file:
        saved = load(file)
    assert (saved.meta.level, saved.unverified) == (50, ())
    assert {method.type for method in saved.state[AUTH_METHODS].values()} == {"jwt", "oidc"}
