"""Registers services and signs certificates at the servers of a cluster."""

from functools import partial

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.real_processes.servers import LoopbackServers, Server
from tests.support.waiting import eventually
from weft.identity.credential import METADATA_KEY
from weft.pb.mesh.v1 import mesh_pb2, mesh_pb2_grpc

REGISTER = "/v1/agent/service/register"


def register(server: Server, name: str) -> None:
    server.ok("PUT", REGISTER, {"Name": name, "Port": 80})


def on_all(cluster: LoopbackServers, service: str) -> None:
    """Each running server answers the service from its own memory."""
    for server in cluster.running:
        path = f"/v1/catalog/service/{service}?stale"
        eventually(partial(server.ok, "GET", path), f"{service} on {server.name}")


def signed(server: Server, root: str, credential: dict[str, str]) -> mesh_pb2.SignCertificateResponse:
    key = ec.generate_private_key(ec.SECP256R1())
    csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    with grpc.secure_channel(server.told["grpc"], grpc.ssl_channel_credentials(root.encode())) as channel:
        return mesh_pb2_grpc.MeshStub(channel).SignCertificate(
            mesh_pb2.SignCertificateRequest(csr_der=csr.public_bytes(serialization.Encoding.DER)),
            metadata=((METADATA_KEY, f"{credential['InstanceKey']} {credential['Secret']}"),),
            timeout=20,
        )


def reaches_the_leader(server: Server, credential: dict[str, str]) -> bool:
    """gRPC pauses before it connects again to a server that was away, and sidecars retry meanwhile."""
    try:
        return bool(signed(server, credential["RegistryCAPEM"], credential).spiffe_id)
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.UNAVAILABLE:
            raise
        return False
