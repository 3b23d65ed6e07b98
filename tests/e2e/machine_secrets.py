"""What the secrets on vm2 of the install page are good for. That machine is admitted for `web` alone.

`outcomes` runs this module in vm2's network, where it makes ordinary calls to its agent and to a server.
"""

import base64
import http.client
import json
import re
import ssl
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from registry.agent.join.files import FILE as MEMBERSHIP_FILE
from registry.identity.join_text import JoinText
from registry.identity.machine_tokens import ENTRY, Claim
from registry.identity.old_key import sign_csr
from tests.support.sources import PROJECT
from weft.identity.credential import SUPERVISED_FILE, Credential
from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2, mesh_pb2_grpc
from weft.protocol.machines import KEY_FILE, local_secret

NODE = "vm2"
OTHER_NODES = ("vm1", "s1", "vm3")
ENTRIES = ("web", "orders", "mesh-gateway/web")
FOLDERS = "/etc/weft /var/lib/private/weft* /run/weft* /run/credentials"
TOKEN = re.compile(r"weft-local:\S+|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
CALL_S = 30


def outcomes(machine, server):
    """Returns the status of each forbidden call, that of each rightful one, and the identity of its leaf."""
    paths = machine.run(f"find {FOLDERS} -type f").split()
    files = {path: machine.path(path).read_text(errors="replace") for path in paths}
    command = [*machine.in_network(), sys.executable, "-m", __name__, server.address]
    done = subprocess.run(command, input=json.dumps(files), capture_output=True, text=True, cwd=PROJECT)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def instances():
    """Each would give an identity other than web's."""
    proxy = {"Kind": "connect-proxy", "Port": 21999, "Proxy": {"DestinationServiceName": "orders"}}
    yield "orders", {"Port": 9001}
    yield "orders-sidecar-proxy", proxy
    yield "web-sidecar-proxy", proxy
    yield "web", proxy
    for kind in ("mesh", "ingress", "api", "terminating"):
        yield "web", {"Kind": f"{kind}-gateway", "Port": 8443}


def in_catalog(node, name, fields):
    service = {"ID": "further", "Service": name, **fields}
    body = {"Node": node, "Address": "127.0.0.1", "SkipNodeUpdate": True, "Service": service}
    return "PUT", "/v1/catalog/register?credential", body


def at_agent(name, fields):
    return "PUT", "/v1/agent/service/register?credential", {"ID": "further", "Name": name, **fields}


def forbidden_calls():
    for name, fields in instances():
        yield at_agent(name, fields)
        yield in_catalog(NODE, name, fields)
    for node in OTHER_NODES:
        for name in ("web", "orders"):
            yield in_catalog(node, name, {"Port": 9001})
    yield "PUT", "/v1/catalog/deregister", {"Node": "vm1", "ServiceID": "orders-9001"}
    yield "GET", "/v1/agent/connect/ca/leaf/orders", None
    for name in ("web", "orders"):
        anyone = [{"Name": "*", "Action": "allow"}]
        yield "PUT", "/v1/config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
        yield "PUT", "/v1/config", {"Kind": "service-intentions", "Name": name, "Sources": anyone}
        yield "DELETE", f"/v1/config/service-intentions/{name}", None
        yield "PUT", f"/v1/connect/intentions/exact?source=other&destination={name}", {"Action": "allow"}
    yield "PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global"}
    yield "PUT", f"/v1/operator/machine/{NODE}", {"Add": ["orders"]}
    yield "PUT", "/v1/operator/machine/vm1", {"Remove": ["orders"]}
    yield "PUT", "/v1/join-token", {"Node": "vm3", "Services": ["orders"]}
    yield "PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "orders"}]}
    yield "PUT", "/v1/acl/policy", {"Name": "further", "Rules": 'mesh = "write"'}
    yield "GET", "/v1/acl/tokens", None


def signing_request(*names):
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    signed = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.DER)


def joins(token, membership):
    """The used join token, alone and with the agent's certificate and key."""

    def encoded(data):
        return base64.b64encode(data).decode()

    key = serialization.load_pem_private_key(membership["key_pem"].encode(), None)
    chain = x509.load_pem_x509_certificates(membership["chain_pem"].encode())
    csr = signing_request()
    for node in (NODE, *OTHER_NODES):
        join = {"tokenId": token.id, "secret": token.secret, "node": node, "csrDer": encoded(csr)}
        yield "PUT", "/v1/join", join
        if node != NODE:
            proof = {"signature": encoded(sign_csr(key, csr)), "aclSecret": membership["acl_secret"]}
            proof["chainDer"] = [
                encoded(certificate.public_bytes(serialization.Encoding.DER)) for certificate in chain
            ]
            yield "PUT", "/v1/join/again", {"join": join, **proof}


def identity_of_leaf(credential):
    """The request names orders."""
    orders = x509.UniformResourceIdentifier(str(SpiffeId(credential.trust_domain, "dc1", "orders")))
    request = mesh_pb2.SignCertificateRequest(csr_der=signing_request(orders))
    trust = grpc.ssl_channel_credentials(credential.registry_ca_pem.encode())
    with grpc.secure_channel(credential.registry_addresses[0], trust) as channel:
        sign = mesh_pb2_grpc.MeshStub(channel).SignCertificate
        leaf = x509.load_der_x509_certificate(
            sign(request, CALL_S, metadata=[credential.metadata()]).chain_der[0]
        )
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [uri.rpartition("/")[2] for uri in names.get_values_for_type(x509.UniformResourceIdentifier)]


def as_agent(server, membership):
    context = ssl.create_default_context(cadata=membership["registry_ca_pem"])
    with tempfile.NamedTemporaryFile("w") as file:
        print(membership["chain_pem"], membership["key_pem"], sep="\n", file=file, flush=True)
        context.load_cert_chain(file.name)
    return http.client.HTTPSConnection(server, 8501, timeout=CALL_S, context=context)


def status(connection, token, method, path, body):
    connection.request(method, path, body and json.dumps(body), {"X-Consul-Token": token})
    with connection.getresponse() as response:
        response.read()
        return response.status


def try_all(files, server_address):
    def named(name):
        return next(text for path, text in files.items() if Path(path).name == name).strip()

    membership = json.loads(named(MEMBERSHIP_FILE))
    agents_token = membership["acl_secret"]
    credential = Credential.from_json(named(SUPERVISED_FILE))
    local = {entry: local_secret(named(KEY_FILE), entry) for entry in ENTRIES}
    tokens = {token: f"a token in {path}" for path, text in files.items() for token in TOKEN.findall(text)}
    tokens |= {"": "no token", agents_token: "the agent's token", credential.secret: "the credential"}
    tokens |= {token: f"the local secret of {entry}" for entry, token in local.items()}
    for node in (NODE, "vm1"):
        for entry in ENTRIES:
            tokens[Claim(node, ENTRY, entry).token(agents_token)] = f"the agent's word for {entry} on {node}"

    with (
        closing(http.client.HTTPConnection("127.0.0.1", 8500, timeout=CALL_S)) as agent,
        closing(as_agent(server_address, membership)) as server,
    ):
        forbidden = [
            (status(connection, token, *call), f"{name} at {connection.host}: {call}")
            for token, name in tokens.items()
            for connection in (agent, server)
            for call in forbidden_calls()
        ]
        for call in joins(JoinText.parse(named("join-token")), membership):
            node = call[2].get("join", call[2])["node"]
            forbidden.append((status(server, "", *call), f"{call[1]} as {node}"))
        rightful = [
            status(agent, local["web"], *at_agent("web", {"Port": 9001})),
            status(agent, local["web"], "PUT", "/v1/agent/service/deregister/further", None),
            status(server, agents_token, "GET", "/v1/acl/token/self", None),
            status(server, Claim(NODE, ENTRY, "web").token(agents_token), "GET", "/v1/acl/token/self", None),
        ]
    return {"forbidden": forbidden, "rightful": rightful, "leaf": identity_of_leaf(credential)}


if __name__ == "__main__":
    json.dump(try_all(json.load(sys.stdin), sys.argv[1]), sys.stdout)
