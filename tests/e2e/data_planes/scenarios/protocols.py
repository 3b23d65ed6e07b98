"""Scenarios of other protocols."""

import asyncio
import socket

import aiohttp

from tests.e2e.data_planes.data_plane_mesh import (
    CALL_S,
    PROXIED,
)
from tests.e2e.data_planes.scenarios.shared import (
    CERTIFICATE,
    allow,
    header,
    scenario,
)


@scenario("WebSocket", "HELLO", columns=PROXIED)
def websocket(mesh):
    async def talk(port):
        async with aiohttp.ClientSession() as session, session.ws_connect(f"http://127.0.0.1:{port}") as ws:
            await ws.send_str("hello")
            return await ws.receive_str(timeout=CALL_S)

    yield lambda link: asyncio.run(talk(link.port("site")))


@scenario("TCP, declared", "none", columns=PROXIED)
def declared_tcp(mesh):
    mesh.put("defaults", "site", Protocol="tcp")
    yield lambda link: link.request(show=CERTIFICATE)  # no proxy has parsed the request


def reaches_application(link):
    """Sends bytes that are not HTTP. The application's complaint names its server."""
    try:
        with socket.create_connection(("127.0.0.1", link.port("site")), CALL_S) as conn:
            conn.sendall(b"\x00\x01 not a request\r\n\r\n")
            return b"aiohttp" in conn.recv(4096)
    except ConnectionResetError, BrokenPipeError:
        return False


@scenario("TCP, detected", True, columns=PROXIED)
def detected_tcp(mesh):
    yield reaches_application


@scenario("Refuse TCP where intentions read requests", False, columns=PROXIED)
def unparsed_bytes(mesh):
    mesh.permit(allow(header("role", Present=True, Invert=True)), service="site")
    yield reaches_application
