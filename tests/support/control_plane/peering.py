"""Two peered registries in this process. `west` invites and `east` dials; these are their peer names."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

import orjson

from registry.catalog.tables.imported_services import IMPORTED_SERVICES
from registry.catalog.tables.peer_health import health_of
from registry.peering.admission import supported_versions
from registry.peering.errors import LinkBroken
from registry.peering.token import parse_token
from registry.peering.transport import FrameStream
from tests.support.control_plane.registry import TIMEOUT_S, Client, running_registry
from tests.support.protocols.listener import ACCEPT_TURNS
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedService
from weft.pb.peering.v1.peering_pb2_grpc import PeeringStub


async def invite(inviter: Client, name: str = "east", *, acl_token: str = "", **more: Any) -> str:
    body = {"PeerName": name, **more}
    status, _, answer = await inviter.call("POST", "/v1/peering/token", body, X_Consul_Token=acl_token)
    assert status == 200, answer
    return orjson.loads(answer)["PeeringToken"]


async def accept(
    dialler: Client, token: str, name: str = "west", *, acl_token: str = "", **more: Any
) -> tuple[int, str]:
    body = {"PeerName": name, "PeeringToken": token, **more}
    status, _, answer = await dialler.call("POST", "/v1/peering/establish", body, X_Consul_Token=acl_token)
    return status, answer.decode()


async def active(client: Client, peer: str) -> None:
    await until(lambda: health_of(client.registry.log.view(), peer).is_live)


async def join(
    east: Client, west: Client, names: tuple[str, str] = ("east", "west"), *, acl_token: str = "", **more: Any
) -> None:
    """Returns after the first sync of both. `more` goes into the request for the token."""
    token = await invite(west, names[0], acl_token=acl_token, **more)
    status, answer = await accept(east, token, names[1], acl_token=acl_token)
    assert status == 200, answer
    await active(east, names[1])
    await active(west, names[0])


@asynccontextmanager
async def peered(*, acl_token: str = "", **options: Any) -> AsyncIterator[tuple[Client, Client]]:
    """East and west, both with these options of `running_registry`."""
    async with running_registry(**options) as west, running_registry(**options) as east:
        await join(east, west, acl_token=acl_token)
        yield east, west


async def export(owner: Client, peer: str, *names: str) -> None:
    """Replaces the owner's exports."""
    services = [{"Name": name, "Consumers": [{"Peer": peer}]} for name in names]
    await owner.put("/v1/config", {"Kind": "exported-services", "Name": "default", "Services": services})


def imports(client: Client, peer: str) -> dict[str, ExportedService]:
    return {row.name: row.decode() for row in client.registry.log.view()[IMPORTED_SERVICES].prefix((peer,))}


async def imported(client: Client, peer: str, name: str) -> ExportedService:
    await until(lambda: name in imports(client, peer))
    return imports(client, peer)[name]


async def shown(client: Client, peer: str, state: str, error: str = "") -> dict[str, Any]:
    """The peering, once it has this state and its last error contains `error`."""

    async def look() -> dict[str, Any] | None:
        row = await client.get(f"/v1/peering/{peer}")
        return row if row["State"] == state and error in row["Link"]["LastError"] else None

    return await until(look, f"{peer} is {state} {error}", TIMEOUT_S)


class Cable:
    """A TCP relay on loopback to a registry's gRPC port. While `is_silent`, it drops all bytes."""

    def __init__(self, target: Client | None) -> None:
        self.address = ""
        self.is_silent = False
        self._target = target
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks = Tasks()

    async def __aenter__(self) -> Cable:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self.plug(None)
        asyncio.get_running_loop().remove_reader(self._server.sockets[0])
        for _ in range(2 * ACCEPT_TURNS):  # asyncio leaks what it accepts while its server closes
            await asyncio.sleep(0)
        self._server.close()
        await self._tasks.close()
        self.plug(None)
        await asyncio.sleep(0)

    def plug(self, target: Client | None) -> None:
        """Ends all connections. New ones lead to `target`, or nowhere."""
        self._target, self.is_silent = target, False
        while self._writers:
            self._writers.pop().transport.abort()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        self._tasks.spawn(self._relay(reader, writer), "cable")

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(writer):
            if self._target:
                answers, onward = await asyncio.open_connection(*self._target.registry.grpc.split(":"))
                self._writers.append(onward)
                await asyncio.gather(self._copy(reader, onward), self._copy(answers, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(writer):
            while data := await reader.read(65536):
                if not self.is_silent and not writer.is_closing():
                    writer.write(data)


@asynccontextmanager
async def hand_driven(west, acl_token=""):
    """Joins as `east.weft`. Gives a function that opens a stream."""
    token, secret = parse_token(await invite(west, acl_token=acl_token)), "s" * 64
    async with west.channel() as channel, asyncio.timeout(TIMEOUT_S):
        stub = PeeringStub(channel)
        common = {"versions": supported_versions(), "peering_id": token.peer_id, "stream_secret": secret}
        request = pb.EstablishRequest(
            **common,
            token_secret=token.establishment_secret,
            dialler_id=token.peer_id,
            cluster={"datacenter": "dc1", "trust_domain": "east.weft"},
            time_ms=west.registry.log.view().time_ms,
            expected_trust_domain=west.registry.trust_domain,
        )
        await stub.Establish(request)

        async def dial(**changes):
            wire = FrameStream(stub.Exchange(), "west")
            await wire.expect("opened", after=pb.Frame(open=common | changes))
            return wire

        yield dial


async def refusals(wire, **update):
    """What the registry refuses of this update, as one text."""
    await wire.write(pb.Frame(update=update))
    while not (frame := await wire.read()).HasField("ack"):
        pass
    return "; ".join(frame.ack.refused.values())


async def ends(wire, *frames):
    """Why the registry ends the stream after these frames."""
    for frame in frames:
        await wire.write(frame)
    try:
        while True:
            await wire.read()
    except LinkBroken as error:
        wire._stream.cancel()
        return str(error)
