"""Sameness groups in intentions, through the API and the command line of two peered registries."""

import asyncio
import json

import pytest

from tests.support.control_plane.peering import export, peered
from weft_cli.program import run

INTENTIONS = "/v1/connect/intentions"
EXACT = f"{INTENTIONS}/exact?destination=orders&source="
ALLOW = {"Action": "allow"}


@pytest.fixture
async def west():
    async with peered() as (_, client):
        await client.register({"Name": "orders", "Port": 8080, "Connect": {"SidecarService": {}}})
        await export(client, "east", "orders")
        group = {"Kind": "sameness-group", "Name": "shops", "Members": [{"Peer": "east"}]}
        await client.put("/v1/config", group)
        yield client


@pytest.fixture
def weft(west, command_output):
    async def call(line: str, code: int = 0) -> str:
        command_output.readouterr()
        assert await asyncio.to_thread(run, [*line.split(), "--http-addr", west.registry.http]) == code
        return "".join(command_output.readouterr())

    return call


async def test_all_forms_of_sameness_group_source_address_same_intention(west):
    await west.put(EXACT + "web@group:shops", ALLOW)
    await west.put(EXACT + "web", ALLOW | {"SourceSamenessGroup": "shops"})
    (row,) = await west.get(f"{INTENTIONS}?filter=SourceSamenessGroup==shops")
    assert (row["SourceName"], row["Precedence"], "SourcePeer" in row) == ("web", 9, False)
    await west.put(f"{INTENTIONS}/{row['ID']}", row)
    assert (await west.call("POST", INTENTIONS, row))[0] == 400
    entry = await west.get("/v1/config/service-intentions/orders")
    await west.put("/v1/config", entry)
    assert [(it["Name"], it["SamenessGroup"]) for it in entry["Sources"]] == [("web", "shops")]
    assert (await west.get(EXACT + "web@group:shops"))["ID"] == row["ID"]
    assert (await west.call("GET", EXACT + "web"))[0] == 404
    await west.call("DELETE", EXACT + "web@group:shops")
    assert await west.get(INTENTIONS) == []


async def test_bad_sources_are_refused(west):
    for source, more in (
        ("web@group:", {}),
        ("web@group:*", {}),
        ("peer:group:shops/web", {}),
        ("web", {"SourcePeer": "group:shops"}),
        ("web", {"SourcePeer": "east", "SourceSamenessGroup": "shops"}),
        ("web@east", {"SourceSamenessGroup": "shops"}),
        ("web@group:shops", {"SourcePeer": "shops"}),
        ("web@group:missing", {"Action": "deny"}),
    ):
        assert (await west.call("PUT", EXACT + source, ALLOW | more))[0] == 400, (source, more)
    assert await west.get(INTENTIONS) == []


async def test_commands_show_and_check_sameness_group_intention(west, weft):
    assert (await west.get("/v1/peering/east"))["Link"]["ExportedNotAllowed"] == ["orders"]
    made = json.loads(await weft("intention create web@group:shops orders --format json"))
    assert made == {"SourceName": "web", "SourceSamenessGroup": "shops", "DestinationName": "orders"} | ALLOW
    for line in ("list", "get web@group:shops orders", "match orders", "match --source web@east"):
        assert "web@group:shops" in await weft(f"intention {line}")
    assert "Allowed" in await weft("intention check web@east orders")
    assert "check one of its members" in await weft("intention check web@group:shops orders", code=1)
    assert "intention web@group:shops => orders" in await weft("explain web@east orders")
    assert (await west.get("/v1/peering/east"))["Link"]["ExportedNotAllowed"] == []
    reads = [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]
    await west.put(EXACT + "web@group:shops", {"Permissions": reads})
    assert "unless a permission allows" in await weft("intention check web@east orders", code=2)
    assert "unless" not in await weft("intention check web@north orders", code=2)
    assert "delete that intention first" in await weft("config delete --kind sameness-group --name shops", 1)
    await weft("intention delete web@group:shops orders")
    await weft("config delete --kind sameness-group --name shops")


async def test_commands_report_sameness_group_mistakes(west, weft):
    assert "no sameness group shop; did you mean shops?" in await weft(
        "intention create web@group:shop orders"
    )
    assert "lacks a sameness group name" in await weft("intention create web@group: orders", code=1)
    await west.put("/v1/config", {"Kind": "sameness-group", "Name": "shop", "Members": [{"Peer": "east"}]})
    for group, method in (("shop", "GET"), ("shops", "PUT")):
        permissions = [ALLOW | {"HTTP": {"Methods": [method]}}]
        await west.put(f"{EXACT}web@group:{group}", {"Permissions": permissions})
    assert "have different permissions" in await weft("intention check web@east orders", code=2)
