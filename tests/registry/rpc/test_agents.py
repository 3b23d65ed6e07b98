"""The port for agents: who may do what there, certificates that follow one another, leases."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from structlog.testing import capture_logs

from ca.authority import issue_leaf_for_key, new_root
from ca.bundle import chain_to_pem, der_to_pem
from ca.provider import private_pem
from registry.agent.join.files import Membership
from registry.api.http.respond import error_reply
from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.members import MEMBERS, remove_agent
from registry.catalog.tables.nodes import NODES
from registry.errors import NotReady
from registry.liveness import detector, machines
from registry.liveness.limits import AgentTimeouts
from registry.rpc.agents import Agents
from tests.support.control_plane.enrolment import KEEPALIVE, agents, channel, hello, join_text, joined
from tests.support.control_plane.registry import Client, running_registry
from tests.support.protocols.grpc_eof import EOF
from tests.support.waiting import until
from weft.identity.spiffe import AgentId
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.protocol.releases import PREVIOUS_RELEASE, too_old

pytestmark = pytest.mark.usefixtures("short_rounds")

Code = grpc.StatusCode
TIMEOUT_S = 10.0


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    async with running_registry(agent_timeouts=AgentTimeouts(lost_after_s=0.2, leader_grace_s=0)) as found:
        yield found


@pytest.fixture
async def member(client: Client, tmp_path: Path) -> Membership:
    return await joined(client, tmp_path)


def of(client: Client, member: Membership) -> grpc.aio.Channel:
    return channel(client, member.key_pem, member.chain_pem)


def csr() -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    made = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return made.public_bytes(Encoding.DER)


async def refused(line: grpc.aio.Channel, *, greets: bool = False) -> list[Code]:
    """What each method says to a caller. A Hello that crosses a refusal would turn that into INTERNAL."""
    stub = agents(line)
    codes = []
    renewal = stub.Renew(pb.RenewRequest(csr_der=csr()), timeout=TIMEOUT_S)
    lease = stub.Lease(iter([hello()]) if greets else None, timeout=TIMEOUT_S)
    for call, answer in ((renewal, renewal), (lease, lease.read())):
        try:
            await answer
        except grpc.aio.AioRpcError:
            codes.append(await call.code())
        else:
            codes.append(Code.OK)
    return codes


@pytest.mark.invariant("credentials")
async def test_client_without_certificate_is_rejected(client: Client) -> None:
    async with channel(client, None, None) as line:
        assert await refused(line) == [Code.UNAVAILABLE] * 2  # TLS ends it


@pytest.mark.invariant("server-identity")
async def test_service_certificate_cannot_authenticate_agent(client: Client) -> None:
    await client.register({"Name": "web"})
    leaf = await client.get("/v1/agent/connect/ca/leaf/web")
    async with channel(client, leaf["PrivateKeyPEM"], leaf["CertPEM"]) as line:
        assert await refused(line) == [Code.UNAUTHENTICATED] * 2


@pytest.mark.invariant("trust-domain")
async def test_certificate_from_foreign_root_is_rejected(client: Client) -> None:
    """It names this trust domain and a node; the key is anybody's."""
    key, leaf_key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    domain, now = client.registry.trust_domain, datetime.now(UTC)
    root = new_root(domain, key, 1, now)
    leaf = issue_leaf_for_key(root, key, leaf_key.public_key(), AgentId(domain, "dc1", "vm-1"), 2, now)
    chain = chain_to_pem([leaf.leaf_der]) + der_to_pem(root.public_bytes(Encoding.DER)).encode()
    async with channel(client, private_pem(leaf_key), chain) as line:
        assert await refused(line) == [Code.UNAVAILABLE] * 2


@pytest.mark.invariant("revocation")
async def test_a_removed_agent_is_refused_and_loses_its_lease(client: Client, member: Membership) -> None:
    async with of(client, member) as line:
        stream = agents(line).Lease()
        await stream.write(hello())
        assert (await stream.read()).keepalive_ms == 1000
        await client.registry.log.propose(
            client.registry._writer.build_command(lambda it: remove_agent(it, "vm-1"))
        )
        await stream.write(KEEPALIVE)
        with pytest.raises(grpc.aio.AioRpcError) as refusal:
            await stream.read()
        assert refusal.value.code() is Code.UNAUTHENTICATED
        assert await refused(line) == [Code.UNAUTHENTICATED] * 2


async def test_reply_to_a_heartbeat_is_built_again_only_after_a_write(
    client: Client, member: Membership, monkeypatch: pytest.MonkeyPatch
) -> None:
    built_at, build = [], Agents._build_reply

    def noting(*arguments):
        built_at.append(client.registry.log.view().index)
        return build(*arguments)

    monkeypatch.setattr(Agents, "_build_reply", noting)
    async with of(client, member) as line:
        stream = agents(line).Lease()
        await stream.write(hello())
        assert (await stream.read()).agent_addresses

        async def is_passing() -> bool:
            await stream.write(KEEPALIVE)
            reply = await stream.read()
            assert reply.now_unix_ms
            return not reply.is_failed

        await until(is_passing, "a reply shows the leader's verdict")
        built_at.clear()
        for _ in range(10):
            assert await is_passing()
        assert len(built_at) - len(set(built_at)) <= 1  # the second reply leaves out the addresses


async def test_renewal_uses_new_key_and_both_certificates_are_accepted(
    client: Client, member: Membership
) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    async with of(client, member) as line:
        answer = await agents(line).Renew(pb.RenewRequest(csr_der=request.public_bytes(Encoding.DER)))
        assert answer.certificate.spiffe_id.endswith("/agent/client/dc/dc1/id/vm-1")
        assert list(answer.cluster.agent_addresses) == [client.registry.agents]
        chain = chain_to_pem(answer.certificate.chain_der)
        async with channel(client, private_pem(key), chain) as renewed:
            assert await refused(renewed, greets=True) == [Code.OK, Code.OK]
        assert (await refused(line, greets=True))[0] is Code.OK


@pytest.mark.invariant("credentials")
async def test_names_in_renewal_csr_are_ignored(client: Client, member: Membership) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    other = AgentId(client.registry.trust_domain, "dc1", "vm-2").uri
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(other)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    request = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    async with of(client, member) as line:
        answer = await agents(line).Renew(pb.RenewRequest(csr_der=request.public_bytes(Encoding.DER)))
    assert answer.certificate.spiffe_id.endswith("/id/vm-1")


async def until_status(client: Client, wanted: str) -> None:
    def there() -> bool:
        row = client.registry.log.view()[CHECKS].get(("vm-1", "serfHealth"))
        return row is not None and row.status == wanted

    await until(there)


async def test_lease_registers_node_and_losing_it_marks_node_critical(
    client: Client, member: Membership
) -> None:
    async with of(client, member) as line:
        stream = agents(line).Lease()
        await stream.write(hello(meta={"rack": "7"}, tagged_addresses={"lan": "10.0.0.7"}))
        await stream.read()
        await until_status(client, "passing")
        (row,) = [it for it in await client.get("/v1/catalog/nodes") if it["Node"] == "vm-1"]
        assert (row["Meta"], row["TaggedAddresses"]) == ({"rack": "7"}, {"lan": "10.0.0.7"})
        stream.cancel()
        await until_status(client, "critical")
        again = agents(line).Lease()
        await again.write(hello())
        await until_status(client, "passing")


@pytest.mark.system
async def test_a_silent_agent_loses_its_lease(client: Client, member: Membership) -> None:
    async with of(client, member) as line:
        stream = agents(line).Lease()
        await stream.write(hello())
        await stream.read()
        with pytest.raises(grpc.aio.AioRpcError, match="no heartbeat") as refusal:
            await stream.read()
        assert refusal.value.code() is Code.UNAVAILABLE
        await until_status(client, "critical")


async def test_new_lease_stream_aborts_previous_one(client: Client, member: Membership) -> None:
    async with of(client, member) as line, of(client, member) as other:
        first, second = agents(line).Lease(), agents(other).Lease()
        await first.write(hello())
        await first.read()
        await second.write(hello())
        await second.read()
        await first.write(KEEPALIVE)
        with pytest.raises(grpc.aio.AioRpcError, match="newer connection") as refusal:
            await first.read()
        assert refusal.value.code() is Code.ABORTED
        await second.write(KEEPALIVE)
        assert await second.read() is not EOF


@pytest.mark.parametrize(
    ("first", "said"),
    [
        (KEEPALIVE, "Hello"),
        (hello(address=""), "Address"),
        (hello(address="0.0.0.0"), "others cannot reach it"),
        (hello(node_id="x"), "Node ID"),
        (hello(meta={"bad key": "x"}), "NodeMeta"),
    ],
    ids=["no hello", "no address", "any address", "no uuid", "bad meta"],
)
async def test_invalid_hello_is_rejected_with_reason(
    client: Client, member: Membership, first: pb.LeaseRequest, said: str
) -> None:
    async with of(client, member) as line:
        stream = agents(line).Lease()
        await stream.write(first)
        with pytest.raises(grpc.aio.AioRpcError, match=said) as refusal:
            await stream.read()
        assert refusal.value.code() is Code.INVALID_ARGUMENT


async def test_deregistered_node_is_reregistered_while_lease_is_active(
    client: Client, member: Membership
) -> None:
    async with of(client, member) as line:
        stream = agents(line).Lease()

        async def speak() -> None:
            await stream.write(hello())
            while await stream.read() is not EOF:
                await asyncio.sleep(0.3)
                await stream.write(KEEPALIVE)

        speaking = asyncio.ensure_future(speak())
        await until_status(client, "passing")
        await client.put("/v1/catalog/deregister", {"Node": "vm-1"})
        await until(lambda: ("vm-1",) not in client.registry.log.view()[NODES])
        await until(lambda: ("vm-1",) in client.registry.log.view()[NODES])
        speaking.cancel()


async def test_long_unresponsive_agent_is_reaped_and_can_rejoin(tmp_path: Path) -> None:
    agent_timeouts = AgentTimeouts(lost_after_s=0.2, gone_after_s=0.5, leader_grace_s=0)
    async with running_registry(agent_timeouts=agent_timeouts) as client:
        member = await joined(client, tmp_path)
        async with of(client, member) as line:
            stream = agents(line).Lease()
            await stream.write(hello())
            await until(lambda: ("vm-1",) in client.registry.log.view()[NODES])
            stream.cancel()
            await until(lambda: ("vm-1",) not in client.registry.log.view()[NODES])
            again = agents(line).Lease()  # its certificate is still good
            await again.write(hello())
            await until(lambda: ("vm-1",) in client.registry.log.view()[NODES])


async def test_ephemeral_node_leaves_and_its_waiting_replacement_joins(tmp_path: Path, monkeypatch) -> None:
    for module in detector, machines:
        monkeypatch.setattr(module, "RESTART_S", 0)
    timeouts = AgentTimeouts(lost_after_s=0.01, leader_grace_s=0, ephemeral_gone_after_s=3600)
    monkeypatch.setattr("registry.liveness.limits.DEAD_AFTER_S", 0)
    async with running_registry(agent_timeouts=timeouts) as client:
        text, view = (
            await join_text(client, {"NodePrefix": "vm-", "Reusable": True}),
            client.registry.log.view,
        )
        (tmp_path / "next").mkdir()
        member = await joined(client, tmp_path, text=text)
        async with of(client, member) as line:
            stream = agents(line).Lease()
            await stream.write(hello(is_ephemeral=True))
            assert (await stream.read()).is_ephemeral
            await until(lambda: view()[MEMBERS].get(("vm-1",)).is_ephemeral)
            with pytest.raises(NotReady) as refusal:
                await client.registry._agents_port.enroller.join(text.id, text.secret, "vm-1", csr())
            assert b"vm-1 may still be alive" in error_reply(refusal.value).body
            await stream.write(pb.LeaseRequest(ending=pb.Ending(is_leaving=True)))
            await until(lambda: ("vm-1",) not in view()[NODES])
            assert "vm-1" not in [it["Name"] for it in await client.get("/v1/agent/members")]
            assert [(it["Ephemeral"], it["Left"]) for it in await client.get("/v1/operator/agents")] == [
                (True, True)
            ]
            await joined(client, tmp_path / "next", text=text)
            assert await refused(line) == [Code.UNAUTHENTICATED] * 2


@pytest.mark.invariant("expiry")
async def test_lease_ends_when_certificate_expires(tmp_path: Path) -> None:
    """TLS looks at the handshake only: a stream must not outlive what it rests on."""
    async with running_registry(leaf_ttl=timedelta(seconds=10)) as client:
        member = await joined(client, tmp_path)
        clock = client.registry._clock
        async with of(client, member) as line:
            stream = agents(line).Lease()
            await stream.write(hello())
            await stream.read()
            wall = clock.wall
            clock.wall = lambda: wall() + 11  # type: ignore[method-assign]
            await stream.write(KEEPALIVE)
            with pytest.raises(grpc.aio.AioRpcError) as refusal:
                await stream.read()
            assert refusal.value.code() is Code.UNAUTHENTICATED


def test_membership_repr_omits_secrets() -> None:
    shown = repr(
        replace(
            Membership("n", "dc1", "td", "the key", "", 0, 0, "", "", "", (), ()), acl_secret="the secret"
        )
    )
    assert "the key" not in shown
    assert "the secret" not in shown


async def test_lease_carries_troubles_and_ends_when_the_server_falls_behind(client, member):
    async with of(client, member) as line:
        call = agents(line).Lease()
        await call.write(hello())
        await call.read()
        await call.write(pb.LeaseRequest(keepalive={"troubles": [{"part": "disk", "fault": "hung"}]}))
        await call.read()
        assert [it.troubles for it in client.registry._agents_port.leases] == [(("disk", "hung", ""),)]

        client.registry.log.read_index = asyncio.Event().wait
        client.registry._admission.is_behind = True
        await call.write(KEEPALIVE)
        with pytest.raises(grpc.aio.AioRpcError, match="fallen behind") as refusal:
            await call.read()
        assert refusal.value.code() is Code.UNAVAILABLE


@pytest.mark.parametrize("version", ["0.4.0.dev0", ""])
async def test_too_old_agent_gets_no_lease_but_stays_a_member(client: Client, member: Membership, version):
    async with of(client, member) as line:
        stub = agents(line)
        with capture_logs() as logs:
            for _ in range(2):
                with pytest.raises(grpc.aio.AioRpcError) as refusal:
                    await stub.Lease(iter([hello(version=version)])).read()
                assert refusal.value.code() is Code.INVALID_ARGUMENT  # at which released agents back off
                assert refusal.value.details() == too_old("agent vm-1", version)
        assert [row["node"] for row in logs if "too old" in row["event"]] == ["vm-1"]
        assert (await stub.Renew(pb.RenewRequest(csr_der=csr()))).certificate.chain_der
        assert (await stub.Lease(iter([hello(version=f"{PREVIOUS_RELEASE}.dev0")])).read()).keepalive_ms
