"""The servers mark each leaf with the instance of its credential."""

from tests.support.control_plane.registry import mesh, running_registry
from tests.support.identity.pki import csr
from weft.identity.instance_mark import is_of_another_instance
from weft.pb.mesh.v1.mesh_pb2 import SignCertificateRequest


async def test_signed_leaf_fits_only_its_own_endpoint() -> None:
    async with running_registry() as client, client.channel() as channel:
        credential = await client.credential({"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}})
        request = SignCertificateRequest(csr_der=csr())
        leaf = (await mesh(channel).SignCertificate(request, metadata=[credential.metadata()])).chain_der[0]
    assert not is_of_another_instance(leaf, "dc1/n1/web-sidecar-proxy", "web")
    assert is_of_another_instance(leaf, "dc1/n2/web-sidecar-proxy", "web")
