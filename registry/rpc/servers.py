"""weft.server.v1: the calls between servers that do not go through the Raft log."""

import asyncio
import time
from collections.abc import AsyncIterator
from typing import Any

import grpc

from weft.pb.agent.v1.agent_pb2 import Rival
from weft.pb.server.v1 import server_pb2 as pb
from weft.pb.server.v1 import server_pb2_grpc
from weft.protocol.tap_query import parse_tap

from ..cluster.agents import AgentLiveness
from ..cluster.rivals import Rivals
from ..identity.errors import Unauthenticated
from ..identity.server_proof import METADATA_KEY, ServerProof
from ..observe.agent_contact import hear_agents
from ..observe.aggregator import Aggregator
from ..observe.proxies import Proxies, proxies_response
from ..observe.taps import TapHub, to_tap_response
from ..root_rotation.holders import Holders
from .respond import abort

TAP_WAIT_S = 1.0  # a tap stream sends a message at least this often, even an empty one, as a heartbeat

Context = grpc.aio.ServicerContext[Any, Any]


class Servers(server_pb2_grpc.ServersServicer):
    """The gRPC service for calls between servers that bypass the log. Only cluster members may call."""

    def __init__(
        self,
        aggregator: Aggregator,
        proxies: Proxies,
        lives: AgentLiveness,
        tap_hub: TapHub,
        proof: ServerProof,
        rivals: Rivals,
        holders: Holders,
    ) -> None:
        self._holders = holders
        self._rivals = rivals
        self._proxies = proxies
        self._aggregator = aggregator
        self._tap_hub = tap_hub
        self._liveness = lives
        self._proof = proof

    async def Report(self, request: pb.ReportRequest, context: Context) -> pb.ReportResponse:
        try:
            self._authenticate(context)
            self._aggregator.on_follower_report(request)
        except Exception as error:
            await abort(context, error)
        return pb.ReportResponse()

    async def Proxies(self, request: pb.ProxiesRequest, context: Context) -> pb.ProxiesResponse:
        try:
            self._authenticate(context)
        except Exception as error:
            await abort(context, error)
        if request.hears_agents:
            heard = await hear_agents(self._liveness.leases, request.nodes, request.tokens)
            return pb.ProxiesResponse(has_heard_agents=True, heard_agents=heard)
        if request.tokens:
            sightings = self._liveness.leases.tokens.sightings(frozenset(request.tokens), time.monotonic())
            return pb.ProxiesResponse(sightings=sightings)
        if request.confirming:
            return proxies_response(await self._proxies.local_confirmations(request.confirming))
        return proxies_response(await self._proxies.list_local(checks_state=request.checks_state))

    async def ReportAgents(
        self, request: pb.ReportAgentsRequest, context: Context
    ) -> pb.ReportAgentsResponse:
        try:
            self._authenticate(context)
            return self._liveness.receive_report(request)
        except Exception as error:
            await abort(context, error)

    async def Meet(self, request: Rival, context: Context) -> Rival:
        try:
            self._authenticate(context)
        except Exception as error:
            await abort(context, error)
        self._rivals.on_meeting(request)
        return self._rivals.describe_self()

    async def Roots(self, request: pb.RootsRequest, context: Context) -> pb.RootsResponse:
        try:
            self._authenticate(context)
            return await self._holders.answer(request)
        except Exception as error:
            await abort(context, error)

    async def Tap(self, request: pb.TapRequest, context: Context) -> AsyncIterator[pb.TapResponse]:
        """Streams the requests tapped at this server's sidecars, until the caller leaves or time is up."""
        try:
            self._authenticate(context)
            async with asyncio.timeout(parse_tap(request.query).seconds):
                with self._tap_hub.tap_local(request.service, request.query) as reader:
                    yield to_tap_response(await reader.next(0))  # report the number of sidecars at once
                    while True:
                        yield to_tap_response(await reader.next(TAP_WAIT_S))
        except TimeoutError:
            return
        except Exception as error:
            await abort(context, error)

    def _authenticate(self, context: Context) -> None:
        proof = dict(context.invocation_metadata() or ()).get(METADATA_KEY)
        if not isinstance(proof, str) or not self._proof.verify(proof):
            raise Unauthenticated("this RPC is for servers; all must have the same operator key")
