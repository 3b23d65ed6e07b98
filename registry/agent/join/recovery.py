"""Finds out why no server grants an agent's lease, and repairs the cause if possible.

The agent asks all known servers over HTTPS. A server of its own cluster returns the current addresses. If the
certificate is the cause, the agent rejoins with its last key and its join token.
"""

import asyncio
from collections.abc import Callable, Sequence
from datetime import UTC, datetime

import aiohttp
import structlog

from weft.identity.svid import UntrustedPeer, Verifier
from weft.kernel.aio import Tasks
from weft.kernel.errors import ConfigError, WeftError
from weft.kernel.outgoing.sessions import open_session
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.protocol.lineage import Lineage
from weft.protocol.peers import server_name

from ...identity.join_text import JoinText
from .errors import CertificateTimeInvalid, JoinRefused, NameRefused, ServersUnreachable, UntrustedServer
from .files import Membership, MembershipFiles
from .joining import pinned_endpoint, request_join, request_rejoin, tls_context_for
from .keepalive import TOKEN_DELETED, KeepAlive
from .known_lineage import KnownLineage
from .lookup import Endpoint, look_up_cluster
from .membership_state import MembershipStatus, State

log = structlog.get_logger(__name__)

LookupResult = tuple[Endpoint, pb.ClusterResponse]
NO_TOKEN = "the agent has no join token"
_OTHER_ROOT = "if the servers' root was rotated while this machine was away, it needs a new join token"


class JoinTokenSource:
    """Reads the current join token. `read` may raise ConfigError. `problem` explains a missing token."""

    def __init__(self, read: Callable[[], str]) -> None:
        self._read = read
        self.problem = ""
        self.at_start = self.current()

    def current(self) -> JoinText | None:
        try:
            text = self._read()
            self.problem = NO_TOKEN
            return JoinText.parse(text) if text else None
        except ConfigError as error:
            self.problem = str(error)
            return None


class Recovery:
    """Tries to get the agent back into its cluster. `seeds` are the configured servers. `proof` returns a
    rejoin request in which only the fields that identify the node are set."""

    def __init__(
        self,
        keeper: KeepAlive,
        files: MembershipFiles,
        seeds: Sequence[str],
        tokens: JoinTokenSource,
        proof: Callable[[], pb.RejoinRequest],
        lineage: KnownLineage,
    ) -> None:
        self._lineage = lineage
        self.last_server = ""  # the last server of this cluster that was found
        self._keepalive = keeper
        self._files = files
        self._seeds = tuple(seeds)
        self._tokens = tokens
        self._proof = proof
        self._spent: JoinText | None = None  # the last join token that was to replace a deleted token

    async def attempt(self, text: JoinText | None, *, as_stranger: bool = False) -> MembershipStatus | None:
        """Makes one recovery attempt. Returns None if the agent got a new certificate, or else its current
        state. With `as_stranger`, the agent joins with the token `text` alone, without its old key."""
        async with open_session() as session:
            try:
                own, foreign = await self._find_servers(session, text)
                if own is None:
                    return await self._change_cluster(session, foreign, text)
                endpoint, answer = own
                self.last_server = endpoint.address
                if answer.is_leaderless and self._keepalive.lease_server:
                    return MembershipStatus(State.JOINING)
                await self._keepalive.update_cluster_info(answer.cluster, answer.now_unix_ms)
                if as_stranger and text:
                    await self._join(session, endpoint, text)
                    return None
                if obstacle := self._certificate_problem(answer.cluster):
                    return await self._rejoin(session, endpoint, text, obstacle)
                if self._keepalive.lacks_token:
                    return await self._replace_token(session, endpoint, text)
            except CertificateTimeInvalid as error:
                now = datetime.fromtimestamp(self._keepalive.local_time(), UTC)
                return MembershipStatus(
                    State.WRONG_CLOCK, f"{error}; the clock says {now:%Y-%m-%d %H:%M} UTC"
                )
            except WeftError as error:
                return MembershipStatus(State.NO_SERVER, str(error))
        return MembershipStatus(
            State.JOINING, f"{endpoint.address} is reachable, but holds no lease: {self._keepalive.failure}"
        )

    async def _find_servers(
        self, session: aiohttp.ClientSession, text: JoinText | None
    ) -> tuple[LookupResult | None, list[LookupResult]]:
        """Returns a server of this cluster, preferably with a leader, or else the servers of other clusters.
        Raises ServersUnreachable if no server answers."""
        membership = self._keepalive.membership
        addresses = dict.fromkeys((*self._seeds, *membership.https_addresses))
        tasks = Tasks()
        foreign = list[LookupResult]()
        errors = list[WeftError]()
        leaderless: LookupResult | None = None  # a last resort: the cluster may have been restored elsewhere
        lookups = [
            tasks.spawn(self._query_server(session, address, text), "looking for a server")
            for address in addresses
        ]
        try:
            for lookup in asyncio.as_completed(lookups):
                result = await lookup
                if isinstance(result, WeftError):
                    errors.append(result)
                elif result[1].cluster.trust_domain != membership.trust_domain:
                    foreign.append(result)
                elif result[1].is_leaderless:
                    leaderless = result
                else:
                    return result, []
        finally:
            await tasks.close()
        if leaderless or foreign:
            return leaderless, sorted(foreign, key=lambda found: found[0].address)
        if any(isinstance(error, UntrustedServer) for error in errors):
            raise ServersUnreachable(f"{_OTHER_ROOT}; {'; '.join(sorted(map(str, errors)))}"[:600])
        if wrong_time := next((error for error in errors if isinstance(error, CertificateTimeInvalid)), None):
            raise wrong_time
        raise ServersUnreachable("; ".join(sorted(map(str, errors)))[:600])

    async def _query_server(
        self, session: aiohttp.ClientSession, address: str, text: JoinText | None
    ) -> LookupResult | WeftError:
        membership = self._keepalive.membership
        context = tls_context_for(membership.registry_ca_pem)
        endpoint = Endpoint(address, context, server_name(membership.datacenter))
        try:
            try:
                answer = await look_up_cluster(session, endpoint)
            except UntrustedServer:
                # The servers may have a new root, which the token pins.
                pins = {*text.pins} - {*map(bytes.fromhex, membership.retired_pins)} if text else set()
                if not pins:
                    raise
                endpoint = await pinned_endpoint(address, tuple(pins), membership.datacenter)
                answer = await look_up_cluster(session, endpoint)
            if answer.cluster.trust_domain == membership.trust_domain:
                self._lineage.admit(address, Lineage.of(answer.lineage))
        except WeftError as error:
            return error
        if not answer.cluster.trust_domain:
            return ServersUnreachable(f"{address} has no cluster yet")
        return endpoint, answer

    def _certificate_problem(self, cluster: pb.Cluster) -> str:
        """Returns why these servers cannot accept the certificate, or "" if no reason is known."""
        membership = self._keepalive.membership
        now_s = self._keepalive.server_time()
        if now_s >= membership.not_after_s:
            ended = datetime.fromtimestamp(membership.not_after_s, UTC)
            return f"the agent's certificate expired at {ended:%Y-%m-%d %H:%M:%S} UTC"
        if now_s < membership.not_before_s:
            return "the agent's certificate was issued under a wrong clock"
        if cluster.roots_der:
            try:
                verifier = Verifier({cluster.trust_domain: cluster.roots_der})
                verifier.verify_agent(membership.chain_der, datetime.fromtimestamp(now_s, UTC))
            except UntrustedPeer:
                return "the servers do not have the root of the agent's certificate"
        return "the servers have no record of the agent's certificate" if self._keepalive.is_refused else ""

    async def _rejoin(
        self, session: aiohttp.ClientSession, endpoint: Endpoint, text: JoinText | None, obstacle: str
    ) -> MembershipStatus | None:
        membership = self._keepalive.membership
        key = await asyncio.to_thread(self._files.pending_key)
        try:
            answer = await request_rejoin(session, endpoint, text, membership, key, self._proof())
        except NameRefused as error:
            return MembershipStatus(State.REMOVED, str(error))
        except JoinRefused as error:
            return MembershipStatus(
                State.EXPIRED, f"{obstacle}, and {error if text else self._tokens.problem}"
            )
        await self._keepalive.adopt_membership(Membership.from_response(membership.node, key, answer))
        log.info("agent rejoined the cluster", node=membership.node, server=endpoint.address, after=obstacle)
        return None

    async def _replace_token(
        self, session: aiohttp.ClientSession, endpoint: Endpoint, text: JoinText | None
    ) -> MembershipStatus | None:
        """Only a valid join token brings a new token. With any other, the servers renew the certificate."""
        if text is None or text == self._spent:
            return MembershipStatus(State.EXPIRED, f"{TOKEN_DELETED}, and it has no new join token")
        status = await self._rejoin(session, endpoint, text, TOKEN_DELETED)
        self._spent = text
        return status

    async def _join(self, session: aiohttp.ClientSession, endpoint: Endpoint, text: JoinText) -> None:
        """Joins at `endpoint` with the join token `text`, then uses and saves the new membership.

        Raises JoinRefused, ServersUnreachable.
        """
        node = self._keepalive.membership.node
        key = await asyncio.to_thread(self._files.pending_key)
        answer = await request_join(session, endpoint, text, node, key)
        await self._keepalive.adopt_membership(Membership.from_response(node, key, answer))
        log.info("agent joined the cluster", node=node, server=endpoint.address)

    async def _change_cluster(
        self, session: aiohttp.ClientSession, foreign: Sequence[LookupResult], text: JoinText | None
    ) -> MembershipStatus | None:
        """Joins another cluster, but only if an operator restored that cluster or started the agent with its
        token. A token that appears later proves no such intent: servers write `agents.join` themselves."""
        for endpoint, answer in foreign:
            if text and (answer.is_restored or text == self._tokens.at_start):
                try:
                    await self._join(session, endpoint, text)
                    return None
                except JoinRefused:
                    continue
        endpoint, answer = foreign[0]
        own = self._keepalive.membership.trust_domain
        reason = describe_other_cluster(endpoint.address, answer.cluster.trust_domain, own)
        return MembershipStatus(State.FOREIGN, reason)


def describe_other_cluster(address: str, theirs: str, own: str) -> str:
    return f"{address} belongs to another cluster: its trust domain is {theirs}, and this agent's is {own}"
