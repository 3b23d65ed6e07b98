"""Only servers write the rows from which they read their version, their members and their addresses."""

from dataclasses import replace

import pytest

from registry.catalog.cross_table.registrations import register
from registry.catalog.servers import (
    COMMAND_VERSION_META,
    ID_META,
    server_rows,
    versions_by_server,
)
from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.services import SERVICES
from registry.cluster.renaming import server_node_names
from registry.cluster.servers import grpc_addresses
from registry.identity.management import ManagementToken
from registry.processes.leader_loop import LeaderLoop
from registry.processes.settings import AclSettings
from tests.registry.access.servers_rows import DELETIONS, VM, WRITES, txn
from tests.support.control_plane.catalog import check, node, service
from tests.support.control_plane.enrolment import join_text, joined
from tests.support.control_plane.grpc_calls import Code, call
from tests.support.control_plane.registry import running_registry
from tests.support.real_processes.servers import TOKEN
from weft.kernel.errors import WeftError
from weft.pb.registration.v1.registration_pb2 import RegisterRequest

RULES = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "write" }'
WIDE = "secret-of-all-services-and-nodes"


@pytest.fixture
async def client():
    async with running_registry(acl=AclSettings(management=ManagementToken(TOKEN))) as found:
        await found.put(f"/v1/acl/policy?token={TOKEN}", {"Name": "wide", "Rules": RULES})
        await found.put(f"/v1/acl/token?token={TOKEN}", {"SecretID": WIDE, "Policies": [{"Name": "wide"}]})
        await found.put(f"/v1/catalog/register?token={WIDE}", {"Node": "vm1", "Address": "192.0.2.1"})
        yield found


def rows(client):
    state = client.registry.log.view()
    return [list(state[it].values()) for it in (NODES, SERVICES, CHECKS)]


@pytest.mark.invariant("rights")
async def test_no_api_can_modify_server_catalog_entries(client):
    before = rows(client)
    for token, requests in ((TOKEN, WRITES), (WIDE, WRITES + DELETIONS)):
        for path, body in requests:
            status, _, said = await client.call("PUT", path, body, X_Consul_Token=token)
            assert (status in (400, 403, 404), rows(client)) == (True, before), (path, body, said)
    async with client.channel() as line:
        request = RegisterRequest(definition_json=b'{"Name": "consul", "ID": "other"}')
        told = await call(
            line, "/weft.registration.v1.Registration/Register", request, ("x-consul-token", TOKEN)
        )
    assert (told.code, rows(client)) == (Code.INVALID_ARGUMENT, before)


async def test_registering_service_on_server_node_leaves_node_unchanged(client):
    nodes = rows(client)[0]
    body = {"Node": "n1", "Address": "192.0.2.9", "Service": {"Service": "web"}}
    await client.put(f"/v1/catalog/register?token={WIDE}", body)
    assert (rows(client)[0], ("n1", "web") in client.registry.log.view()[SERVICES]) == (nodes, True)


@pytest.mark.parametrize("kind", ["no server id", "copied server id", "unknown server id", "another id"])
async def test_fake_server_entry_stored_by_first_release_is_ignored(client, kind):
    registry = client.registry
    own_id, (own,) = registry.log.status().server_id, server_rows(registry.log.view())
    claims = {"no server id": {}, "unknown server id": {ID_META: "nobody"}}.get(kind, {ID_META: own_id})
    row = service("consul", on="vm1", meta={COMMAND_VERSION_META: "3", "grpc_tls_port": "1", **claims})
    row = replace(row, id="other") if kind == "another id" else row
    await registry._writer.propose(
        lambda stamp: register(stamp, node("vm1"), [row, service("web", on="vm1")])
    )

    await LeaderLoop(registry.log, registry._writer, registry.log.membership, None)._deregister_non_members()
    state = registry.log.view()
    assert (server_rows(state), server_node_names(state, own_id)) == ([own], ["n1"])
    assert versions_by_server(state) == {own_id: COMMAND_VERSION}
    assert grpc_addresses(state, "") == (registry.grpc,)
    assert ("vm1", "web") in state[SERVICES]
    await client.put(f"/v1/catalog/deregister?token={WIDE}", {"Node": "vm1", "ServiceID": row.id})


async def test_joining_as_external_node_requires_node_specific_token(client, tmp_path, tmp_path_factory):
    for_all = await join_text(client, {"Reusable": True}, X_Consul_Token=TOKEN)
    with pytest.raises(WeftError, match="join-token create --node vm1"):
        await joined(client, tmp_path, "vm1", for_all)
    await joined(client, tmp_path_factory.mktemp("vm2"), "vm2", for_all)
    await joined(client, tmp_path, "vm1", await join_text(client, {"Node": "vm1"}, X_Consul_Token=TOKEN))


async def test_invalid_upstream_is_rejected_by_every_api(client):
    proxy = {"DestinationServiceName": "a", "Upstreams": [{"DestinationName": "b", "LocalBindPort": 21000}]}
    row = {"Kind": "connect-proxy", "Port": 21000, "Address": "127.0.0.1", "Proxy": proxy}
    for path, body in (
        ("/v1/agent/service/register", row | {"Name": "a-proxy"}),
        ("/v1/catalog/register", VM | {"Service": row | {"Service": "a-proxy"}}),
        txn("Service", "set", row | {"Service": "a-proxy", "ID": "a-proxy"}, Node="vm1"),
    ):
        status, _, said = await client.call("PUT", path, body, X_Consul_Token=TOKEN)
        assert (status, b"Upstreams[0]" in said) == (400, True), said


@pytest.mark.parametrize("check_id", ["_node_maintenance", "_service_maintenance:other"])
async def test_maintenance_check_ids_are_reserved(client, check_id):
    body = {"Name": "web", "Check": {"CheckID": check_id, "TTL": "1h", "Status": "passing"}}
    assert (await client.call("PUT", "/v1/agent/service/register", body, X_Consul_Token=WIDE))[0] == 400


async def test_node_maintenance_overwrites_service_check_using_its_reserved_id(client):
    squatter = check("_node_maintenance", "web", "passing")
    own = client.registry.agent.node
    await client.registry._writer.propose(lambda stamp: register(stamp, own, [service("web")], [squatter]))
    await client.put(f"/v1/agent/maintenance?enable=true&token={TOKEN}")
    row = client.registry.log.view()[CHECKS].get(("n1", "_node_maintenance"))
    assert (row.status, row.service_id) == ("critical", "")
