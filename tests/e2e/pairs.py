"""A client and a server in a running mesh, and the commands and calls that tests send them."""

import contextlib
import io
from dataclasses import dataclass

import grpc

from tests.support.processes import free_port
from tests.support.protocols.grpc_matrix import Client
from tests.support.real_processes.dev_mesh import DevMesh, Member, in_thread
from tests.support.waiting import until
from weft_cli.program import run


@dataclass(frozen=True)
class Pair:
    """A client's sidecar and an application's, with an intention that allows the one to call the other."""

    client: Member
    server: Member

    @property
    def target(self) -> str:
        return self.client.to(self.server.service)


def new_pair(mesh: DevMesh) -> Pair:
    server = mesh.add("matrix")
    client = mesh.add("client", upstreams=["matrix"], app_port=free_port())
    mesh.registry.intend("client", "matrix", "allow")
    mesh.wait(server, client)
    return Pair(client, server)


def new_vault(mesh: DevMesh) -> Member:
    """A service whose application is a tripwire of the test's own."""
    member = mesh.add("vault", app_port=free_port())
    mesh.registry.intend("client", "vault", "allow")
    mesh.wait(member)
    return member


async def weft(mesh: DevMesh, *arguments: str, code: int = 0) -> str:
    """What the command prints."""
    out = io.StringIO()

    def call() -> int:
        with contextlib.redirect_stdout(out):
            return run([*arguments, "--http-addr", mesh.registry.http])

    assert await in_thread(call) == code
    return out.getvalue()


async def pair(mesh: DevMesh, service: str, caller: str) -> tuple[Member, Member]:
    server = await in_thread(mesh.add, service)
    client = await in_thread(lambda: mesh.add(caller, upstreams=[service], app_port=free_port()))
    await in_thread(mesh.registry.intend, caller, service, "allow")
    await in_thread(mesh.wait, server, client)
    return server, client


async def status(client: Client) -> grpc.StatusCode:
    try:
        await client.name()
    except grpc.aio.AioRpcError as error:
        return error.code()
    return grpc.StatusCode.OK


async def becomes(client: Client, wanted: grpc.StatusCode) -> None:
    async def ten_times() -> bool:
        return {await status(client) for _ in range(10)} == {wanted}

    await until(ten_times, f"every call ends with {wanted.name}")
