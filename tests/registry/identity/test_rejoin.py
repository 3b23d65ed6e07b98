"""Who gets a node's name back: the holder of its last key and a valid join token, unless it was removed."""

import secrets
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from ca.provider import private_pem
from registry.agent.join.errors import JoinRefused, NameRefused
from registry.agent.join.files import Membership
from registry.agent.join.joining import request_rejoin
from registry.agent.join.lookup import Endpoint
from registry.catalog.cross_table import liveness
from registry.catalog.old_logs import Since
from registry.catalog.tables.members import MEMBERS, remove_agent
from registry.identity import enroller
from registry.identity.join_text import JoinText
from registry.identity.management import ManagementToken
from registry.identity.old_key import OldCertificate
from registry.processes.settings import AclSettings
from tests.support.control_plane.enrolment import join_text, joined
from tests.support.control_plane.registry import Client, running_registry
from weft.pb.agent.v1 import agent_pb2 as pb

TOKEN = "5a0bbd0e-7c4d-4e0f-9c0a-3f2b1d9e8a77"
DAY_MS = 24 * 60 * 60 * 1000


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    async with running_registry(acl=AclSettings(management=ManagementToken(TOKEN))) as found:
        yield found


@pytest.fixture
async def shared(client: Client) -> JoinText:
    return await token(client, Reusable=True)


@pytest.fixture
async def member(client: Client, shared: JoinText, tmp_path: Path) -> Membership:
    return await joined(client, tmp_path, text=shared)


@pytest.fixture
def retired(monkeypatch: pytest.MonkeyPatch) -> None:
    """The old certificate has expired, and its root has left the cluster."""
    check = enroller.verify_old_certificate
    monkeypatch.setattr(
        enroller, "verify_old_certificate", lambda *it: check(*it) and OldCertificate(False, 0, 0)
    )


async def token(client: Client, **wish: object) -> JoinText:
    return await join_text(client, wish, X_Consul_Token=TOKEN)


async def again(
    client: Client, known: Membership, text: JoinText | None, *, was_seated: bool = True
) -> pb.JoinResponse:
    key, endpoint = ec.generate_private_key(ec.SECP256R1()), Endpoint(f"http://{client.registry.http}")
    async with aiohttp.ClientSession() as session:
        return await request_rejoin(
            session, endpoint, text, known, key, pb.RejoinRequest(was_seated=was_seated)
        )


async def remove(client: Client) -> None:
    assert (await client.call("DELETE", "/v1/operator/agent/vm-1", X_Consul_Token=TOKEN))[0] == 200


@pytest.mark.invariant("credentials")
@pytest.mark.usefixtures("retired")
async def test_rejoin_requires_private_key_and_acl_token_and_join_token(
    client: Client, shared: JoinText, member: Membership
) -> None:
    other_key = private_pem(ec.generate_private_key(ec.SECP256R1())).decode()
    for known, text in (
        (replace(member, key_pem=other_key), shared),
        (replace(member, acl_secret=""), shared),
        (member, replace(shared, secret=secrets.token_urlsafe(32))),
        (member, await token(client, Node="vm-2")),
        (member, None),
    ):
        with pytest.raises(JoinRefused):
            await again(client, known, text)
    assert (await again(client, member, shared)).acl_secret == member.acl_secret


@pytest.mark.invariant("credentials")
async def test_node_key_cannot_claim_other_node(
    client: Client, shared: JoinText, member: Membership, tmp_path: Path
) -> None:
    await joined(client, tmp_path, "vm-2", shared)
    with pytest.raises(JoinRefused, match="not signed by the agent"):
        await again(client, replace(member, node="vm-2"), shared)


async def test_rejoin_with_unexpired_certificate_needs_no_token(client: Client, member: Membership) -> None:
    assert (await again(client, member, None)).acl_secret == member.acl_secret


@pytest.mark.invariant("credentials")
@pytest.mark.parametrize("obstacle", [None, "no list", "removed", "replaced", "other root"])
async def test_listed_machine_returns_by_its_key_after_its_certificate_has_expired(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, obstacle: str | None
) -> None:
    services = [] if obstacle == "no list" else ["web"]
    known = await joined(client, tmp_path, text=await token(client, Node="vm-1", Services=services))
    if obstacle == "removed":
        await remove(client)
    elif obstacle == "replaced":
        await joined(client, tmp_path, text=await token(client, Node="vm-1", Services=services))
    expired = OldCertificate(obstacle != "other root", issued_ms=1, not_after_ms=2)
    monkeypatch.setattr(enroller, "verify_old_certificate", lambda *_: expired)
    if obstacle:
        with pytest.raises(JoinRefused):
            await again(client, known, None)
    else:
        assert (await again(client, known, None)).acl_secret == known.acl_secret


async def test_listed_machine_stays_a_member_for_thirty_days_of_silence(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await joined(client, tmp_path, text=await token(client, Node="vm-1", Services=["web"]))
    state = client.registry.log.view()
    member = state[MEMBERS].get(("vm-1",))
    silent = replace(member, silent_ms=member.joined_ms)
    monkeypatch.setattr(liveness, "settled_ms", lambda _, now_ms: now_ms)
    assert liveness.may_return(state, silent, silent.silent_ms + 29 * DAY_MS)
    assert not liveness.may_return(state, silent, silent.silent_ms + 30 * DAY_MS)
    assert not liveness.may_return(state, replace(silent, is_ephemeral=True), silent.silent_ms + 4 * DAY_MS)


async def test_replaced_agent_cannot_rejoin(
    client: Client, shared: JoinText, member: Membership, tmp_path: Path
) -> None:
    await joined(client, tmp_path, text=await token(client, Node="vm-1"))
    with pytest.raises(NameRefused, match="has joined already"):
        await again(client, member, shared)


async def test_removed_agent_needs_token_created_after_removal(
    client: Client, shared: JoinText, member: Membership
) -> None:
    await remove(client)
    with pytest.raises(NameRefused, match="has removed"):
        await again(client, member, shared)
    answer = await again(client, member, await token(client, Node="vm-1"))
    assert answer.acl_secret not in ("", member.acl_secret)


async def test_agent_removed_by_older_servers_cannot_rejoin(
    client: Client, shared: JoinText, member: Membership
) -> None:
    command = client.registry._writer.build_command(lambda stamp: remove_agent(stamp, "vm-1"))
    command.version = Since.REMOVALS_RECORDED - 1
    await client.registry.log.propose(command)
    with pytest.raises(NameRefused, match="has removed"):
        await again(client, member, shared, was_seated=False)


@pytest.mark.usefixtures("retired")
@pytest.mark.parametrize("is_removed", [False, True])
async def test_reaped_agent_can_rejoin_unless_explicitly_removed(
    client: Client, shared: JoinText, member: Membership, monkeypatch: pytest.MonkeyPatch, is_removed: bool
) -> None:
    monkeypatch.setattr(liveness, "may_return", lambda *_: False)
    gone = liveness.reap_report(client.registry.log.view()[MEMBERS].get(("vm-1",)))
    await client.registry._writer.propose(lambda stamp: liveness.report_agents(stamp, [gone]))
    assert not len(client.registry.log.view()[MEMBERS])
    if is_removed:
        await remove(client)
        with pytest.raises(NameRefused):
            await again(client, member, shared)
    else:
        assert (await again(client, member, shared)).acl_secret
