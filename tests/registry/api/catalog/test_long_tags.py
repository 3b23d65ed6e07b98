"""Tags of the size that Traefik's configuration has, at each entrance and on each way out."""

import json

import pytest

from registry.catalog import snapshot
from registry.catalog.batches import split_into_batches
from registry.catalog.cross_table.registrations import register
from registry.catalog.old_logs import Since
from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.services import SERVICES
from registry.catalog.tags import TAGS_BYTES_MAX, TAGS_MAX
from registry.local_services.definition_files import Definitions
from registry.local_services.service_definition import NodeRef
from registry.peering import limits
from registry.peering.outbox import Outbox
from registry.replica.etcd.limits import REQUEST_BYTES_MAX
from tests.support.control_plane.catalog import MemoryCatalog, check, node, service, stamp
from tests.support.control_plane.peering import export, imported, peered
from tests.support.control_plane.registry import registration
from weft.pb.peering.v1.exports_pb2 import ExportedService
from weft.pb.peering.v1.peering_pb2 import Inventory
from weft.pb.registration.v1.registration_pb2 import RegisterRequest

TAGS = ["v1", "rule=" + "x" * 20_000, *(f"tag{n}" for n in range(2000))]
LARGEST = ("x" * (TAGS_BYTES_MAX - len('[""]')),)


async def test_every_registration_api_accepts_long_tags(client):
    home, row = {"Node": "e1", "Address": "10.0.0.1"}, {"Service": "web", "Tags": TAGS}
    await client.register(row | {"ID": "agent", "Port": 80, "Connect": {"SidecarService": {}}})
    await client.put("/v1/catalog/register", home | {"Service": row | {"ID": "catalog"}})
    await client.put("/v1/txn", [{"Service": {"Verb": "set", "Node": "e1", "Service": row | {"ID": "txn"}}}])
    async with client.channel() as channel:
        await registration(channel).Register(RegisterRequest(definition_json=json.dumps(row).encode()))
    found = await client.get("/v1/health/service/web?tag=tag1999")
    assert [it["Service"]["Tags"] for it in found] == [TAGS] * 4

    files = Definitions()
    files.add("web.json", json.dumps({"service": {"name": "web", "tags": TAGS}}), NodeRef("n1", "dc1"))
    assert list(files.services[0].spec.service.tags) == TAGS


@pytest.mark.parametrize(
    ("tags", "said"),
    [
        ([LARGEST[0] + "x"], "give at most 262144"),
        (["\0" * (TAGS_BYTES_MAX // 5)], "give at most 262144"),
        ([""] * (TAGS_MAX + 1), "more than 16384"),
    ],
    ids=["long", "escaped", "many"],
)
async def test_oversized_tags_error_states_limit(client, tags, said):
    status, _, body = await client.call("PUT", "/v1/agent/service/register", {"Name": "web", "Tags": tags})
    assert status == 400
    assert said in body.decode()


@pytest.mark.parametrize(
    ("tags", "is_refused"), [(("x" * 241,), True), (("x",) * 65, True), (("x" * 240,) * 64, False)]
)
def test_old_command_still_rejects_long_tags(tags, is_refused):
    command = register(stamp(), node(), [service("web", tags=tags)])
    command.version = Since.LONG_TAGS
    MemoryCatalog.set_up().do(command)
    command.version -= 1
    assert bool(MemoryCatalog.set_up().attempt(command).answer.code) is is_refused


def test_largest_tags_fit_in_log_commands_and_snapshot():
    world = MemoryCatalog.set_up()
    for name in "abcde":
        world.register(service(name, tags=LARGEST), *(check(f"{name}{n}", name) for n in range(5)))
    for services, checks in split_into_batches(world.state[SERVICES].values(), world.state[CHECKS].values()):
        assert register(stamp(), node(), services, checks).ByteSize() < REQUEST_BYTES_MAX
    restored = snapshot.decode(snapshot.encode(world.state))
    assert {row.service_tags for row in restored[CHECKS].values()} == {LARGEST}


async def test_export_drops_long_tags_only_at_the_size_limit(monkeypatch):
    async with peered() as (east, west):
        await west.register({"Name": "web", "Tags": TAGS, "Check": {"TTL": "1h"}})
        await export(west, "east", "web")
        await imported(east, "west", "web")
        (entry,) = await east.get("/v1/health/service/web?peer=west")
        assert entry["Service"]["Tags"] == entry["Checks"][-1]["ServiceTags"] == TAGS
        state = west.registry.log.view()

    monkeypatch.setattr(limits, "SERVICE_BYTES_MAX", 10_000)
    update, _ = Outbox("east", Inventory(), 0).next_update(state, float)
    sent = ExportedService.FromString(update.services["web"])
    assert sent.instances[0].service.tags == [TAGS[0], *TAGS[2:65]]
