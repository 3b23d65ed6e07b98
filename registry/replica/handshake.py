"""Decides whether a server accepts a connection from another server. Sans-IO."""

from typing import NamedTuple

from weft.pb.raft.v1 import raft_pb2 as pb
from weft.protocol.releases import PREVIOUS_RELEASE, THIS_RELEASE, too_old

from ..catalog.tables.cluster_version import PREVIOUS_VERSION
from ..raft.config import ADDRESS_BYTES_MAX, ID_BYTES_MAX, Config
from .wire import members_to_pb

PROTOCOL = 1
"""Servers with different protocols refuse each other, so a new one rules out an upgrade one at a time."""


class LocalInfo(NamedTuple):
    """This server's ids. `version` is the cluster's, as far as this server knows it."""

    server_id: str
    cluster_id: str
    version: int


def build_identity(
    local: LocalInfo, address: str, config: Config, leader_id: str, admits_from: int
) -> pb.Identity:
    leader = config.get(leader_id)
    return pb.Identity(
        server_id=local.server_id,
        cluster_id=local.cluster_id,
        address=address,
        leader=leader.address if leader else "",
        members=members_to_pb(config.members),
        dropped=members_to_pb(config.dropped),
        admits_from=admits_from,
    )


def refusal_reason(opening: pb.Opening, local: LocalInfo) -> str:
    """Returns the reason for refusing the caller, with a remedy, or "" to accept it."""
    if opening.protocol != PROTOCOL:
        return (
            f"this server speaks protocol {PROTOCOL}, the caller {opening.protocol}: "
            "run the same version on every server"
        )
    match opening.WhichOneof("purpose"):
        case "hello":
            return _check_hello(opening.hello, local) or _check_version(
                opening.version, opening.hello.address, local
            )
        case "identify":
            return ""
        case "join":
            request = opening.join
            return _check_join(request.server_id, request.address) or _check_version(
                opening.version, request.address, local
            )
    return "unknown handshake type; run the same version on every server"


def foreign_caller_address(opening: pb.Opening, local: LocalInfo) -> str:
    hello = opening.hello
    is_foreign = hello.cluster_id not in ("", local.cluster_id)
    return hello.address if is_foreign and len(hello.address) <= ADDRESS_BYTES_MAX else ""


def _check_hello(hello: pb.Hello, local: LocalInfo) -> str:
    if not local.cluster_id:
        return f"server {local.server_id} belongs to no cluster yet"
    if hello.cluster_id != local.cluster_id:
        return (
            f"this is cluster {local.cluster_id}, but the caller's is {hello.cluster_id[:64] or 'none'}: "
            "the servers belong to two clusters; run weft doctor on both, and keep both data directories"
        )
    if hello.receiver != local.server_id:
        return f"this is server {local.server_id}, not {hello.receiver[:64]}: that one has moved, or is gone"
    if not 0 < len(hello.sender) <= ID_BYTES_MAX or hello.sender == local.server_id:
        return "the caller's id is invalid or equals ours: two servers must not share a data directory"
    if not 0 < len(hello.address) <= ADDRESS_BYTES_MAX:
        return "the caller sent no valid address"
    return ""


def _check_join(server_id: str, address: str) -> str:
    if not 0 < len(server_id) <= ID_BYTES_MAX or not 0 < len(address) <= ADDRESS_BYTES_MAX:
        return "a joining server must send its id and its address"
    return ""


def _check_version(version: int, address: str, local: LocalInfo) -> str:
    if version < PREVIOUS_VERSION:
        return server_too_old(address)
    if version < local.version:
        return f"the server at {address} runs {PREVIOUS_RELEASE}, its cluster {THIS_RELEASE}: upgrade it"
    return ""


def server_too_old(address: str) -> str:
    return too_old(f"the server at {address}")
