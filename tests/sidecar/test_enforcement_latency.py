"""From the operator's request, through the registry and two sidecars, to the end of an open connection."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from tests.support.control_plane.registry import running_registry
from tests.support.data_plane.ingress import Edge
from tests.support.processes import free_port
from tests.support.protocols.listener import HOST, listening
from weft.mesh_client.errors import CredentialRejected


async def echo(reader, writer):
    while data := await reader.read(100):
        writer.write(data)


@asynccontextmanager
async def open_connection(folder):
    async with running_registry() as client, listening(echo) as app, AsyncExitStack() as stack:
        mesh, port = Edge(client, folder, stack), free_port()
        await mesh.serve("orders", app)
        await mesh.serve("web", free_port(), [{"DestinationName": "orders", "LocalBindPort": port}])
        await mesh.write()
        reader, writer = await asyncio.open_connection(HOST, port)
        stack.callback(writer.transport.abort)
        writer.write(b"\0hello")
        assert await reader.readexactly(6) == b"\0hello"
        yield mesh, reader


async def ended(reader):
    with suppress(ConnectionResetError):
        assert await asyncio.wait_for(reader.read(), 1) == b""


@pytest.mark.invariant("deny")
async def test_a_deny_ends_an_open_connection_within_a_second(tmp_path, virtual_clock):
    async with open_connection(tmp_path) as (mesh, reader):
        with virtual_clock.within(1):
            await mesh.client.put(
                "/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "deny"}
            )
            await ended(reader)


@pytest.mark.invariant("revocation")
async def test_a_deregistered_instance_is_cut_off_within_a_second(tmp_path, virtual_clock):
    is_cut_off = False
    with pytest.raises(CredentialRejected):  # its sidecar's exit, which would hide a failure in the block
        async with open_connection(tmp_path) as (mesh, reader):
            with virtual_clock.within(1):
                await mesh.client.put("/v1/agent/service/deregister/web")
                await ended(reader)
            is_cut_off = True
            await asyncio.wait([mesh.runs["web"]], timeout=60)  # its peer may hear of it first
    assert is_cut_off
