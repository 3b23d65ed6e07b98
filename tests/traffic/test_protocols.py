import asyncio

import pytest
from h2.connection import H2Connection

from tests.support.control_plane.changes import entry
from tests.support.protocols.listener import HOST


@pytest.mark.parametrize(
    ("speaks", "declared", "version"), [("12", "", "1"), ("2", "", "2"), ("1", "", "1"), ("12", "http2", "2")]
)
async def test_http1_request_stays_http1_if_app_supports_it(mesh, speaks, declared, version):
    (a,) = await mesh.instances("a", speaks)
    await mesh.write(entry("defaults", "api", Protocol=declared))
    await mesh.caller()
    assert [(await mesh.get()).body.decode() for _ in range(2)] == [f"a{version}"] * 2
    assert not any(b"x-weft" in it for it in a.heads)


async def test_http2_request_stays_http2_if_app_supports_both(mesh):
    await mesh.instances("a", "12")
    await mesh.caller()
    assert (await mesh.get()).body == b"a1"
    reader, writer = await asyncio.open_connection(HOST, mesh.port)
    mesh.stack.callback(writer.close)
    (h2 := H2Connection()).initiate_connection()
    h2.send_headers(1, {":method": "GET", ":scheme": "http", ":authority": "x", ":path": "/"}.items(), True)
    writer.write(h2.data_to_send())
    assert await asyncio.wait_for(reader.readuntil(b"a2"), 5)


async def test_local_replies_carry_reason_header(mesh):
    await mesh.caller()
    reply = await mesh.get(headers={"content-type": "application/grpc"}, method="POST")
    assert reply.headers["x-weft-reason"] == "no_instance"
    assert (await mesh.get(headers={"x-a": "a" * 99_999})).headers["x-weft-reason"] == "headers_too_large"
