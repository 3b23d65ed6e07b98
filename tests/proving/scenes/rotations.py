"""The rotations of the pages cluster.md and leaked-secret.md. Each old secret then tries every server."""

import base64
import contextlib
import http.client
import json
import os
import ssl
import uuid
from pathlib import Path

from tests.proving.scene import EVERY_SCENE, KEYS, Scene

scene = Scene("rotations", always=True)
REVOKED = "/root/revoked"  # on the clients' host: for each old secret, a request that used to work
RESEALED = "ACL tokens need only the first operator key"


@scene.step()
def rotate_key(mesh):
    old = mesh.secrets["operator.key"]
    mesh.weft("operator rotate-key")
    mesh.founding_file_admits = False
    new = mesh.until(lambda: {mesh.operator_key(mesh.servers[0])} - {old}, "a server has the new key")
    replace(mesh, "operator.key", *new)


@scene.step()
def rotate_key_by_hand(mesh):
    old, new = mesh.secrets["operator.key"], base64.b64encode(os.urandom(32)).decode()
    put_and_restart(mesh, "operator.key", old, new)
    before = sum(it.journal().count(RESEALED) for it in mesh.servers)
    put_and_restart(mesh, "operator.key", new, old)
    mesh.until(lambda: sum(it.journal().count(RESEALED) for it in mesh.servers) > before, RESEALED)
    rotate_agents_join(mesh)
    put_and_restart(mesh, "operator.key", new)
    replace(mesh, "operator.key", new)


@scene.step()
def rotate_management_token(mesh):
    mesh.weft("operator rotate-management-token --out management.token")
    mesh.founding_file_admits = False
    replace(mesh, "management.token", mesh.front.run("cat management.token"))


@scene.step()
def rotate_management_token_by_hand(mesh):
    old, new = mesh.secrets["management.token"], str(uuid.uuid4())
    put_and_restart(mesh, "management.token", new)
    mesh.until(lambda: ask(mesh, old) == "403", "the leader deletes the old token")
    replace(mesh, "management.token", new)


@scene.step()
def rotate_agents_join(mesh):
    """The VMs keep the old one, as they do for most operators."""
    new = mesh.weft("join-token create --reusable --ttl 87600h")
    mesh.weft(f"join-token delete {mesh.secrets['agents.join'].split('.')[1]}")
    replace(mesh, "agents.join", new)


@scene.step(EVERY_SCENE, kept=True, until_whole=True)
def rotate_services_token(mesh):
    """Each service has one instance, so its restart costs calls."""
    from tests.support.identity.team_token import further_team_token

    old = json.loads(mesh.weft("acl token read --token-file team.token --format json"))["AccessorID"]
    new = further_team_token(mesh.weft)
    for vm in mesh.vms:
        vm.write("team.token", new)
        vm.run("for it in /etc/weft/services/*.token; do cp team.token $it; done")
    mesh.restart_services()
    mesh.weft(f"acl token delete --keep-credentials {old}")  # some instances have no unit that restarts
    replace(mesh, "team.token", new)


AGAIN = {
    "operator.key": rotate_key,
    "management.token": rotate_management_token,
    "agents.join": rotate_agents_join,
    "team.token": rotate_services_token,
}


def put_and_restart(mesh, name, *lines):
    for server in mesh.servers:
        server.path(f"{KEYS}/{name}").write_text("".join(f"{it}\n" for it in lines))
    for server in mesh.servers:
        mesh.restart_server(server)


def ask(mesh, token):
    status = "curl --silent --max-time 20 --output /dev/null --write-out '%{http_code}'"
    return mesh.front.run(f"{status} --header 'X-Consul-Token: {token}' 127.0.0.1:8500/v1/kv/ledger?keys")


def replace(mesh, name, new):
    """The operator has the new secret from now on, and the intruder the old one."""
    old = mesh.secrets[name]
    assert new.strip() != old, f"{name} has not changed"
    mesh.share({name: new})
    mesh.revoked.add(old)
    if name == "agents.join":
        _, token_id, secret, *_ = old.split(".")
        body = {"tokenId": token_id, "secret": secret, "node": "intruder", "csrDer": signing_request()}
        request = {"method": "PUT", "url": "/v1/join", "body": json.dumps(body)}
    elif name != "operator.key":  # no request shows a key; `keys_in_use` looks at the servers
        request = {"method": "GET", "url": "/v1/acl/token/self", "headers": {"X-Consul-Token": old}}
    else:
        return
    mesh.front.write("revoked.new", json.dumps(request))
    mesh.front.run(f"mkdir -p {REVOKED} && mv revoked.new {loot(name, old)}")


def pardon(mesh, name, secret):
    """A restore may bring it back."""
    mesh.revoked.discard(secret)
    mesh.front.run(f"rm -f {loot(name, secret)}")


def loot(name, secret):
    return f"{REVOKED}/{name}-{uuid.uuid5(uuid.NAMESPACE_OID, secret).hex[:8]}"


def signing_request():
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    request = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    return base64.b64encode(request.public_bytes(serialization.Encoding.DER)).decode()


@scene.checks
def keys_in_use(mesh):
    keys = {it.name: mesh.operator_key(it) for it in mesh.servers}
    return [f"{name} seals with a revoked operator key" for name, key in keys.items() if key in mesh.revoked]


@scene.client(barred=True, steady=True)
def revoked_secrets(log):
    """A round is a refusal if every server has refused every secret. It keeps connections, which is cheap."""
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
    connections = {}
    while log.goes_on(1):
        misses = []
        for address in Path("servers").read_text().split():
            if address not in connections:
                connections[address] = http.client.HTTPSConnection(address, 8501, timeout=5, context=trusting)
            try:
                for path in Path(REVOKED).glob("*"):
                    status = attempt(connections[address], path)
                    if status == 200 and path.exists():
                        log.write("call", f"{path.name} at {address}")
                    elif status != 403:
                        misses.append(f"{path.name} at {address}: {status}")
                        break
            except (OSError, http.client.HTTPException) as error:
                connections.pop(address).close()
                misses.append(f"{address}: {error}")
        log.write("miss" if misses else "refusal", "; ".join(misses))


def attempt(connection, path):
    connection.request(**json.loads(path.read_text()))
    with contextlib.closing(connection.getresponse()) as response:
        response.read()
        return response.status
