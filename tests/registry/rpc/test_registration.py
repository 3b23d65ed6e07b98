"""Registration over gRPC tells nobody more than they may read, and takes no more from afar than HTTP does."""

from typing import Any

import grpc
import orjson
import pytest

from registry.catalog.tables.checks import CHECKS
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.mesh_streams import WEB
from tests.support.control_plane.registry import Client, registration, running_registry
from weft.pb.registration.v1 import registration_pb2


async def test_permission_error_hides_unreadable_service_name() -> None:
    """Its id was guessed, as `1` or `main`."""
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        rules = {"Name": "other", "Rules": 'service "other" { policy = "write" }'}
        await make(client, management, "/v1/acl/policy", rules)
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "other"}]})
        definition = {**WEB, "ID": "main"}
        await client.call("PUT", "/v1/agent/service/register", definition, X_Consul_Token=management)
        async with client.channel() as channel:
            request = registration_pb2.RevokeCredentialRequest(service_id="main")
            metadata = (("x-consul-token", token["SecretID"]),)
            try:
                await registration(channel).RevokeCredential(request, metadata=metadata)
            except grpc.aio.AioRpcError as error:
                assert error.code() is grpc.StatusCode.PERMISSION_DENIED
                assert "web" not in (error.details() or "")
            else:
                raise AssertionError("it was let through")


@pytest.mark.parametrize(("metadata", "is_bound"), [((), False), ((("x-forwarded-for", "10.0.0.9"),), True)])
async def test_checks_registered_by_remote_client_are_marked_remote(
    client: Client, metadata: Any, is_bound: bool
) -> None:
    definition = {"Name": "web", "Port": 80, "Check": {"TCP": "127.0.0.1:1", "Interval": "1h"}}
    async with client.channel() as channel:
        request = registration_pb2.RegisterRequest(definition_json=orjson.dumps(definition))
        await registration(channel).Register(request, metadata=metadata)
    row = client.registry.log.view()[CHECKS].get((client.registry.node, "service:web"))
    assert row is not None and row.from_elsewhere is is_bound
