"""Who may speak on the servers' port, and what becomes of what is sent while the way is broken."""

import asyncio
import re
import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.errors import NotReady
from registry.raft import messages as raft
from registry.raft.config import Config, Member
from registry.replica import connection, limits
from registry.replica.errors import PeerRefused
from registry.replica.flusher import Flusher
from registry.replica.handshake import PROTOCOL
from registry.replica.link import reconnect_delay_s
from registry.replica.options import Options
from registry.replica.peer_tls import ALPN, PeerContexts, PeerTls, PeerTlsInfo, check_peer, describe_error
from registry.replica.replica import Replica
from registry.replica.transport import Transport
from registry.replica.wire import from_pb, to_pb
from tests.support.control_plane.cluster import DATACENTER, peer_tls, running_cluster
from tests.support.waiting import until
from weft.kernel.errors import PortTaken, WeftError
from weft.pb.raft.v1 import raft_pb2 as pb
from weft.protocol.peers import server_name

CONFIG = Config((Member("a", "10.0.0.1:8300"), Member("b", "10.0.0.2:8300", voter=False)))
ENTRIES = (
    raft.Entry(3, 8, raft.EntryKind.NORMAL, b"x" * 300),
    raft.Entry(4, 9, raft.EntryKind.CONFIG, CONFIG.encode()),
)
ENDS = ("a", "b", 7)
MESSAGES: list[raft.Message] = [
    raft.PreVote(*ENDS, 5, 4),
    raft.PreVoteReply(*ENDS, True),
    raft.Vote(*ENDS, 5, 4, True),
    raft.VoteReply(*ENDS, False),
    raft.Append(*ENDS, 7, 3, ENTRIES, 6, 99),
    raft.AppendReply(*ENDS, 9, True, 8, 3, 6, 99),
    raft.Heartbeat(*ENDS, 99, 8, 3),
    raft.Commit(*ENDS, 8, 3),
    raft.HeartbeatReply(*ENDS, 6, 99),
    raft.InstallSnapshot(*ENDS, raft.SnapshotMeta(9, 4, CONFIG), 256, b"chunk", True, 99),
    raft.SnapshotReply(*ENDS, 9, 512, 99),
    raft.TimeoutNow(*ENDS),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda it: type(it).__name__)
def test_every_message_round_trips_through_protobuf(message: raft.Message) -> None:
    sent = to_pb(message).SerializeToString()
    assert from_pb(pb.Message.FromString(sent), "a", "b") == message


def test_sample_messages_cover_every_type() -> None:
    assert {type(message) for message in MESSAGES} == set(raft.Message.__args__)


def test_unknown_message_or_entry_kind_is_rejected() -> None:
    with pytest.raises(PeerRefused, match="unknown Raft message type"):
        from_pb(pb.Message(term=3), "a", "b")
    with pytest.raises(PeerRefused, match="unknown log entry type"):
        from_pb(pb.Message(append=pb.Append(entries=[pb.Entry(kind=77)])), "a", "b")


def _opening(hello: pb.Hello | None = None) -> pb.Opening:
    """A question who answers, or a hello."""
    if hello is None:
        return pb.Opening(protocol=PROTOCOL, version=COMMAND_VERSION, identify=pb.IdentifyRequest())
    return pb.Opening(protocol=PROTOCOL, version=COMMAND_VERSION, hello=hello)


async def _told(address: str, tls: PeerTls, opening: pb.Opening | None = None) -> str:
    """How a caller with this certificate is refused; "" if it is not."""
    contexts = PeerContexts(lambda: tls, DATACENTER)
    try:
        made, _ = await connection.dial(
            address,
            contexts.for_client(),
            contexts.name,
            lambda proof: contexts.check(proof, time.time()),
            opening or _opening(),
            Flusher(),
        )
    except WeftError as error:
        return str(error)
    made.flush_and_close()
    await made.wait_closed()
    return ""


@pytest.mark.invariant("server-identity")
async def test_raft_port_accepts_only_servers_of_same_datacenter() -> None:
    async with running_cluster(1) as cluster:
        address = cluster.servers[0].address
        assert await _told(address, cluster.issue()) == ""
        foreign, own = peer_tls()(), cluster.issue()
        assert await _told(address, foreign), "another root: it does not trust us, nor we it"
        half = PeerTls(own.roots_pem, foreign.chain_pem, foreign.key_pem)
        assert await _told(address, half), "a certificate under another root"
        for name in ("web.dc1.example", server_name("dc2")):
            told = await _told(address, cluster.issue(name))
            assert "not for a server of dc1" in told and name in told


async def test_dialler_rejects_peer_without_server_certificate() -> None:
    """The root alone is not enough: the called one must be a server of the datacenter too."""
    issue = peer_tls()
    service = issue("web.dc1.example")
    replica = await Replica.start(Options(None, "127.0.0.1:0", lambda: service, DATACENTER))
    try:
        assert "CERTIFICATE_VERIFY_FAILED: Hostname mismatch" in await _told(replica.address, issue())
    finally:
        await replica.close()


async def test_hello_with_wrong_cluster_or_server_id_is_rejected() -> None:
    async with running_cluster(1) as cluster:
        [server] = cluster.servers
        good = pb.Hello(
            cluster_id=server.cluster_id, sender="other", receiver=server.server_id, address="127.0.0.1:1"
        )
        assert await _told(server.address, cluster.issue(), _opening(good)) == ""
        for field, value, why in (
            ("cluster_id", "another", "this is cluster .*, but the caller's is another"),
            ("receiver", "another", "not another: that one has moved"),
            ("sender", server.server_id, "two servers must not share"),
            ("sender", "", "id is invalid or equals ours"),
            ("address", "", "sent no valid address"),
        ):
            wrong = pb.Hello()
            wrong.CopyFrom(good)
            setattr(wrong, field, value)
            assert re.search(why, await _told(server.address, cluster.issue(), _opening(wrong)))


async def test_peer_with_other_protocol_or_old_version_is_rejected() -> None:
    async with running_cluster(1) as cluster:
        [server] = cluster.servers
        other = pb.Opening(protocol=77, identify=pb.IdentifyRequest())
        told = await _told(server.address, cluster.issue(), other)
        assert f"this server speaks protocol {PROTOCOL}, the caller 77" in told
        told = await _told(server.address, cluster.issue(), pb.Opening(protocol=PROTOCOL))
        assert "unknown handshake type" in told
        old = pb.Opening(protocol=PROTOCOL, version=1, join=pb.JoinRequest(server_id="x", address="y:1"))
        assert "upgrade it" in await _told(server.address, cluster.issue(), old)


@pytest.mark.invariant("expiry")
def test_tls_resumption_is_disabled_and_certificate_expiry_is_checked() -> None:
    tls = peer_tls()()
    assert PeerContexts(lambda: tls, DATACENTER).for_server().num_tickets == 0
    der = x509.load_pem_x509_certificate(tls.chain_pem).public_bytes(Encoding.DER)
    assert check_peer(PeerTlsInfo(der, ALPN), DATACENTER, time.time()) > 0
    with pytest.raises(PeerRefused, match="expired or is not yet valid"):
        check_peer(PeerTlsInfo(der, ALPN), DATACENTER, time.time() + 10 * 365 * 86_400)
    with pytest.raises(PeerRefused, match="no certificate"):
        check_peer(PeerTlsInfo(b"", ALPN), DATACENTER, time.time())
    with pytest.raises(PeerRefused, match="different protocol"):
        check_peer(PeerTlsInfo(der, "h2"), DATACENTER, time.time())


@pytest.mark.invariant("expiry")
async def test_connection_closes_when_certificate_expires() -> None:
    async with running_cluster(2) as cluster:
        leader = await cluster.leader()
        other = next(it for it in cluster.servers if it is not leader)
        transport = leader._transport
        assert transport
        made = transport._links[other.server_id]._connection
        assert made
        made.expire_after(0.0, PeerRefused("its certificate has expired"))
        assert "has expired" in str(await asyncio.wait_for(asyncio.shield(made.ended), 10))
        await until(lambda: transport.is_connected(other.server_id), "it is made again")


async def test_repr_omits_private_key() -> None:
    tls = peer_tls()()
    assert "PRIVATE" not in repr(tls) and "key_pem" not in repr(tls)


async def test_error_names_port_in_use() -> None:
    async with running_cluster(1) as cluster:
        taken = cluster.servers[0].address
        tls = cluster.issue()
        with pytest.raises(PortTaken, match=taken):
            await Replica.start(Options(None, taken, lambda: tls, DATACENTER))


async def test_per_peer_queue_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_cluster(2) as cluster:
        leader = await cluster.leader()
        other = next(it for it in cluster.servers if it is not leader)
        transport = leader._transport
        assert isinstance(transport, Transport)
        link = transport._links[other.server_id]
        await until(lambda: link.is_connected, "they are connected")
        heartbeat = raft.Heartbeat(leader.server_id, other.server_id, 1, 1)
        for _ in range(limits.LINK_MESSAGES_MAX + 10):
            transport.send(heartbeat)
        assert link._connection
        assert link._connection.session.outbox.waiting == limits.LINK_MESSAGES_MAX
        monkeypatch.setattr(limits, "CALLS_MAX", 0)
        with pytest.raises(NotReady):
            await transport.call(other.server_id, pb.Call(read=pb.ReadIndex()))


async def test_link_stays_down_when_peer_restarts_under_new_id() -> None:
    async with running_cluster(2) as cluster:
        leader = await cluster.leader()
        number = next(at for at, it in enumerate(cluster.servers) if it is not leader)
        other = cluster.servers[number]
        transport = leader._transport
        assert transport
        link = transport._links[other.server_id]
        await other.close()
        await until(lambda: not link.is_connected, "the break is noticed")
        await cluster.start(number, other.address)
        # In memory it is another server: the link finds out, and says so, and goes on trying.
        await asyncio.sleep(0)
        assert not link.is_connected


def test_reconnect_backoff_is_exponential_with_jitter() -> None:
    assert reconnect_delay_s(0, 0.0) == limits.RECONNECT_MIN_S / 2
    assert [reconnect_delay_s(failures, 1.0) for failures in range(3)] == [0.05, 0.1, 0.2]
    assert reconnect_delay_s(1000, 1.0) == limits.RECONNECT_MAX_S


async def test_peer_sending_garbage_gets_error_and_is_disconnected() -> None:
    async with running_cluster(1) as cluster:
        [server] = cluster.servers
        tls = cluster.issue()
        contexts = PeerContexts(lambda: tls, DATACENTER)
        host, port = server.address.split(":")
        for sent in (b"GET / HTTP/1.1\r\n\r\n", b"\xff" * 64, b"\0\0\0\0\4\0\1", b"\0\0\0\1\1\0\1\xff"):
            reader, writer = await asyncio.open_connection(
                host, int(port), ssl=contexts.for_client(), server_hostname=contexts.name
            )
            writer.write(sent)
            answer = await asyncio.wait_for(reader.read(), 10)
            assert b"run the same version" in answer
            writer.close()


async def test_plaintext_or_idle_client_is_disconnected() -> None:
    async with running_cluster(1) as cluster:
        host, port = cluster.servers[0].address.split(":")
        for sent in (b"GET / HTTP/1.1\r\n\r\n", b""):
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(sent)
            await asyncio.wait_for(reader.read(), 10)
            writer.close()


def test_error_without_a_message_is_named_by_its_type() -> None:
    assert describe_error(TimeoutError()) == "TimeoutError"
