"""Who may do what, from the first token on, typed on machines with addresses of their own."""

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.identity.tokens import encode_jwt
from tests.support.machines.hosts import Host, lan
from tests.support.plugins import external_programs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long]

AS_OPERATOR = "export WEFT_HTTP_TOKEN_FILE=management.token"
FROM_AFAR = "export WEFT_HTTP_ADDR=https://10.0.0.1:8501 WEFT_CACERT=ca.pem"
KEYS = (
    "weft tls ca create && weft tls cert create --node s1 --address 10.0.0.1 && "
    "openssl rand -base64 32 > ca.key && chmod 600 ca.key"
)
SERVER = (
    "weft server --data-dir /var/lib/weft --bind 10.0.0.1 --bootstrap-expect 1 --ca-key-file ca.key "
    "--tls-ca weft-server-ca.pem --tls-cert dc1-server-s1.pem --tls-key dc1-server-s1-key.pem"
)
AGENT = "weft agent --data-dir /var/lib/weft-agent --server 10.0.0.1 --join-token-file vm1.join"
REGISTER = "weft services register --port 9001 --name"


@dataclass(frozen=True)
class ServerAndVm:
    server: Host
    vm: Host


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerAndVm]:
    """A server that nobody has given a management token, its first one, and a VM whose agent has joined."""
    external_programs.require("openssl")
    with lan(tmp_path_factory.mktemp("lan")) as machines:
        server, vm = machines.host("s1"), machines.host("vm1")
        server.run(KEYS)
        server.start(SERVER)
        vm.write("/root/ca.pem", server.run("cat weft-server-ca.pem"))
        made: list[str] = []

        def bootstrapped() -> bool:
            """From another machine: the first token needs no access to the server's files."""
            said = vm.run(f"{FROM_AFAR}; weft acl bootstrap --format json", check=False)
            made.extend([said] if said.startswith("{") else [])
            return bool(made)

        eventually(bootstrapped, "the cluster gives its first token")
        server.write("/root/management.token", json.loads(made[0])["SecretID"])
        vm.write("/root/vm1.join", server.run(f"{AS_OPERATOR}; weft join-token create --node vm1"))
        vm.start(AGENT)
        listed = f"{AS_OPERATOR}; weft catalog nodes"  # it is a member before it listens, and a node after
        eventually(lambda: "vm1" in server.run(listed, check=False), "the VM has joined")
        assert "vm1" in server.run(f"{AS_OPERATOR}; weft members")
        yield ServerAndVm(server, vm)


def test_acl_bootstrap_works_only_once(site: ServerAndVm) -> None:
    assert "bootstrap" in site.vm.run(f"{FROM_AFAR}; weft acl bootstrap", check=False)
    assert "global-management" in site.server.run(f"{AS_OPERATOR}; weft acl token list")


def test_service_token_can_register_only_its_own_service(site: ServerAndVm) -> None:
    create = f"{AS_OPERATOR}; weft acl token create --service-identity orders --format json"
    site.vm.write("/root/team.token", json.loads(site.server.run(create))["SecretID"])
    as_team = "export WEFT_HTTP_TOKEN_FILE=team.token"
    assert site.vm.run(f"{as_team}; {REGISTER} orders") == "Registered: orders\n"
    assert "lacks permission" in site.vm.run(f"{as_team}; {REGISTER} billing", check=False)
    assert "lacks permission" in site.vm.run(f"{as_team}; weft acl token list", check=False)


def test_login_grants_permissions_of_binding_rule(site: ServerAndVm) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    public = key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    method = {
        "BoundAudiences": ["*"],
        "JWTValidationPubKeys": [public.decode()],
        "JWTSupportedAlgs": ["ES256"],
        "ClaimMappings": {"team": "team"},
    }
    site.server.write("/root/corp.json", json.dumps(method))
    rule = "--method corp --bind-type service --bind-name '${value.team}' --selector any"
    site.server.run(f"{AS_OPERATOR}; weft acl auth-method create corp --config corp.json --max-token-ttl 8h")
    site.server.run(f"{AS_OPERATOR}; weft acl binding-rule create {rule}")
    site.vm.write(
        "/root/id.jwt",
        encode_jwt({"team": "billing", "iat": time.time(), "exp": time.time() + 600}, key, "ES256"),
    )
    site.vm.run("weft login --method corp --bearer-token-file id.jwt")
    assert site.vm.run(f"{REGISTER} billing") == "Registered: billing\n"
    assert "lacks permission" in site.vm.run(f"{REGISTER} orders", check=False)
    site.vm.run("weft logout")
    assert "lacks permission" in site.vm.run(f"{REGISTER} billing", check=False)
