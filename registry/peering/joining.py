"""Creates, presents and redeems peering tokens. Runs on any server, as writes are forwarded to the leader."""

from collections.abc import Mapping, Sequence
from functools import partial
from uuid import UUID

import grpc
import structlog

from weft.pb.catalog.v1.peering_pb2 import AcceptPeer, InvitePeer, RedeemPeeringToken
from weft.pb.catalog.v1.state_pb2 import Cluster
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.protocol.peers import server_name

from ..catalog.apply import dry_run
from ..catalog.cross_table.peerings import peering_command, save_token_addresses, validate_peering_name
from ..catalog.rules import refuse_unless
from ..catalog.tables.cluster import cluster_to_pb
from ..catalog.tables.peerings import PEERINGS
from . import limits
from .admission import clock_problem, digest, supported_versions
from .dependencies import PeeringDeps
from .dial_paths import outbound_gateways, paths_to
from .errors import LinkBroken, PeeringRefused
from .token import Remote, Token
from .transport import connect, from_grpc_error

log = structlog.get_logger(__name__)


async def invite(
    parts: PeeringDeps, name: str, meta: Mapping[str, str], external: Sequence[str], ttl_s: float
) -> Token:
    """Stores an invitation and returns its token. Raises InvalidCommand, PeeringRefused, Raft's errors."""
    refuse_unless(
        1 <= ttl_s <= limits.TOKEN_TTL_S_MAX, f"ExpirationTTL: use 1s to {limits.TOKEN_TTL_S_MAX / 3600:g}h"
    )
    validate_peering_name(parts.log.view(), name)  # the log keeps only the text of its own refusal
    secret = parts.entropy(limits.SECRET_BYTES).hex()
    cluster = parts.cluster()
    command = InvitePeer(
        name=name,
        id=_uuid_from_bytes(parts.entropy(16)),
        meta=meta,
        token_digest=digest(secret.encode()),
        expires_ms=max(parts.writer.now_ms(), parts.log.view().time_ms) + round(ttl_s * 1000),
        addresses=external,
    )
    done = await parts.writer.propose(peering_command(invite_peer=command))
    servers = parts.advertised_servers(has_external=bool(external))
    return Token(
        roots_pem=(servers.roots_pem,),
        peer_id=done.value,
        server_name=server_name(cluster.datacenter),
        establishment_secret=secret,
        remote=Remote(cluster.datacenter, cluster.trust_domain),
        server_addresses=tuple(servers.addresses),
        manual_server_addresses=tuple(external),
    )


def prepare_accept(
    parts: PeeringDeps, name: str, meta: Mapping[str, str], external: Sequence[str], token: Token
) -> AcceptPeer:
    """Builds the command for `establish`, and dry-runs it so that a refusal wastes no token."""
    state = parts.log.view()
    if token.remote.trust_domain == parts.cluster().trust_domain:
        raise PeeringRefused("the peering token was issued by this cluster; accept it in the other one")
    secret = parts.stream_secret(token.establishment_secret)
    existing = state[PEERINGS].get((name,))
    command = AcceptPeer(
        name=name,
        id=existing.id if existing else _uuid_from_bytes(digest(f"id {secret}".encode())),
        meta=meta,
        peer_id=token.peer_id,
        peer=Cluster(datacenter=token.remote.datacenter, trust_domain=token.remote.trust_domain),
        addresses=external or token.addresses,
        server_name=token.server_name,
        server_roots_pem="".join(token.roots_pem),
        secret=parts.seal(secret, token.peer_id),
        epoch=digest(f"epoch {secret}".encode())[:8].hex(),
    )
    dry_run(state, parts.writer.build_command(peering_command(accept_peer=command)))
    return command


async def establish(parts: PeeringDeps, command: AcceptPeer, token: Token) -> None:
    """Presents the token to the peer, and stores the peering only if the peer accepts it.
    Raises PeeringRefused, LinkBroken and the errors of Log.propose."""
    state = parts.log.view()
    if outbound_gateways(state):
        await parts.writer.propose(partial(save_token_addresses, addresses=command.addresses))
    paths = paths_to(state, command.addresses)
    async with connect(paths, command.server_roots_pem, command.server_name) as (_, stub):
        request = pb.EstablishRequest(
            versions=supported_versions(),
            peering_id=token.peer_id,
            token_secret=token.establishment_secret,
            stream_secret=parts.stream_secret(token.establishment_secret),
            dialler_id=command.id,
            cluster=cluster_to_pb(parts.cluster()),
            time_ms=parts.writer.now_ms(),
            expected_trust_domain=token.remote.trust_domain,
        )
        try:
            await stub.Establish(request, timeout=limits.REPLY_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            failure = from_grpc_error(error)
            if isinstance(failure, LinkBroken):
                failure = LinkBroken(f"{failure}; try again with the same token")
            raise failure from None
    await parts.writer.propose(peering_command(accept_peer=command))
    log.info("peering established", peer=command.name, trust_domain=command.peer.trust_domain)


async def redeem(parts: PeeringDeps, request: pb.EstablishRequest) -> None:
    """Redeems a peering token that this cluster has issued, when a peer presents it through `establish`.

    Raises CredentialRefused, PeeringRefused, and the errors of Log.propose.
    """
    parts.check_enabled()
    difference_ms = request.time_ms - parts.writer.now_ms()
    await parts.log.read_index()
    command = RedeemPeeringToken(
        id=request.peering_id,
        token_digest=digest(request.token_secret.encode()),
        secret_digest=digest(request.stream_secret.encode()),
        peer_id=request.dialler_id,
        peer=Cluster(datacenter=request.cluster.datacenter, trust_domain=request.cluster.trust_domain),
    )
    build = peering_command(redeem_peering_token=command)
    dry_run(parts.log.view(), parts.writer.build_command(build))  # a wrong token must cause no write
    if problem := clock_problem(difference_ms):
        raise PeeringRefused(problem)
    if request.expected_trust_domain != parts.cluster().trust_domain:
        raise PeeringRefused("the peering token names another trust domain; use it unchanged")
    refuse_unless(len(request.stream_secret) >= limits.SECRET_BYTES, "the stream's secret is too short")
    await parts.writer.propose(build)


def _uuid_from_bytes(octets: bytes) -> str:
    return str(UUID(bytes=octets[:16], version=4))
