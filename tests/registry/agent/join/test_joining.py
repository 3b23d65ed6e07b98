"""An agent's first word: it is said to its own servers alone, and can be repeated by nobody else."""

import asyncio
import contextlib
import socket
import stat
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

import aiohttp
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from ca.bundle import der_to_pem
from ca.provider import private_pem
from ca.server_identity import new_server_root
from registry.agent.join.errors import JoinRefused, MembershipDamaged, ServersUnreachable, UntrustedServer
from registry.agent.join.files import FILE, PENDING_KEY, MembershipFiles
from registry.agent.join.joining import Joiner, pinned_endpoint
from registry.agent.join.lookup import Endpoint, look_up_cluster
from registry.catalog.tables.members import remove_agent
from registry.identity.join_text import JoinText, public_key_pin
from registry.replica.attempts import preparing
from registry.replica.writer import Writer
from tests.support.control_plane.enrolment import join_text, joined
from tests.support.control_plane.registry import Client, running_registry
from tests.support.identity.foreign_tls_server import Stranger
from tests.support.processes import free_port

PIN = (b"p" * 32,)


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    async with running_registry() as found:
        yield found


@pytest.mark.invariant("server-identity")
async def test_join_secret_is_not_sent_to_server_with_other_root(tmp_path: Path) -> None:
    async with Stranger().running() as stranger:
        text = JoinText("0" * 16, "s" * 43, PIN)
        joiner = Joiner((stranger.address,), text, "vm-1", "dc1", MembershipFiles(tmp_path), lambda: 0.5)
        with pytest.raises(UntrustedServer, match="lacks the root certificate"):
            await joiner._try_server(stranger.address, ec.generate_private_key(ec.SECP256R1()))
        assert stranger.heard == b""


@pytest.mark.invariant("server-identity")
async def test_impostor_presenting_copy_of_pinned_root_is_rejected(tmp_path: Path) -> None:
    """Anybody can: it is public. So the second connection is verified by it, before a word is said."""
    root = new_server_root("dc1", ec.generate_private_key(ec.SECP256R1()), 1, datetime.now(UTC))
    async with Stranger(root).running() as stranger:
        text = JoinText("0" * 16, "s" * 43, (public_key_pin(root),))
        joiner = Joiner((stranger.address,), text, "vm-1", "dc1", MembershipFiles(tmp_path), lambda: 0.5)
        with pytest.raises(UntrustedServer):
            await joiner._try_server(stranger.address, ec.generate_private_key(ec.SECP256R1()))
        assert stranger.heard == b""


async def test_wrong_datacenter_error_suggests_datacenter_flag(tmp_path: Path) -> None:
    async with Stranger().running() as server:
        text = JoinText("0" * 16, "s" * 43, (public_key_pin(server.root),))
        joiner = Joiner((server.address,), text, "vm-1", "west", MembershipFiles(tmp_path), lambda: 0.5)
        with pytest.raises(UntrustedServer, match="--datacenter"):
            await joiner._try_server(server.address, ec.generate_private_key(ec.SECP256R1()))
        assert server.heard == b""


async def test_join_failure_reason_appears_in_systemd_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        async with Stranger().running() as stranger:
            text = JoinText("0" * 16, "s" * 43, PIN)
            joiner = Joiner((stranger.address,), text, "vm-1", "dc1", MembershipFiles(tmp_path), lambda: 0.5)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(joiner.join(), 1)
        assert manager.recv(1000).decode() == f"STATUS=joining; waiting for {stranger.address}"
        assert manager.recv(1000).startswith(b"STATUS=has not joined yet: ")


async def test_pinned_endpoint_trusts_only_root_matching_pin() -> None:
    async with Stranger().running() as stranger:
        endpoint = await pinned_endpoint(stranger.address, (*PIN, public_key_pin(stranger.root)), "")
        assert endpoint.context is not None
        assert list(map(der_to_pem, endpoint.context.get_ca_certs(binary_form=True))) == [stranger.root_pem]
        assert endpoint.name == "server.dc1.weft"


async def test_unreachable_server_error_suggests_https_port() -> None:
    with pytest.raises(ServersUnreachable, match="give its HTTPS port, by default 8501"):
        await pinned_endpoint(f"127.0.0.1:{free_port()}", PIN, "")


@pytest.mark.invariant("secrets")
async def test_membership_files_are_owner_only(client: Client, tmp_path: Path) -> None:
    files = MembershipFiles(tmp_path)
    files.pending_key()
    assert stat.S_IMODE((tmp_path / PENDING_KEY).stat().st_mode) == 0o600
    member = await joined(client, tmp_path)
    assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600
    assert not (tmp_path / PENDING_KEY).exists()
    assert files.load("vm-1") == member
    (tmp_path / FILE).chmod(0o640)
    with pytest.raises(MembershipDamaged, match="chmod 600"):
        files.load("vm-1")


@pytest.mark.parametrize("content", [b"", b"{}", b"[]", b'{"node": "vm-1"}', b"\xff"])
def test_corrupt_membership_error_has_file_name(tmp_path: Path, content: bytes) -> None:
    (tmp_path / FILE).touch(0o600)
    (tmp_path / FILE).write_bytes(content)
    with pytest.raises(MembershipDamaged, match=FILE):
        MembershipFiles(tmp_path).load("vm-1")


async def test_membership_file_of_other_node_is_rejected(client: Client, tmp_path: Path) -> None:
    await joined(client, tmp_path)
    with pytest.raises(MembershipDamaged, match=r"of node vm-1, not of vm-2"):
        MembershipFiles(tmp_path).load("vm-2")


@pytest.mark.invariant("credentials")
async def test_join_can_be_retried_only_with_same_key(client: Client, tmp_path: Path) -> None:
    one, other = tmp_path / "one", tmp_path / "other"
    one.mkdir()
    other.mkdir()
    text = await join_text(client)
    kept = MembershipFiles(one).pending_key()  # as a process leaves it that dies before the answer
    joiner = Joiner((), text, "vm-1", "dc1", MembershipFiles(one), lambda: 0.5)
    server = f"http://{client.registry.http}"
    await joiner._try_server(server, kept)
    member = await joined(client, one, text=text)
    assert private_pem(kept).decode() == member.key_pem
    with pytest.raises(JoinRefused, match="used already"):
        await joined(client, other, text=text)


async def test_concurrent_joins_with_one_token_admit_one_agent(client: Client, tmp_path: Path) -> None:
    text = await join_text(client)
    folders = [tmp_path / str(number) for number in range(6)]
    for folder in folders:
        folder.mkdir()
    found = await asyncio.gather(
        *(joined(client, folder, text=text) for folder in folders), return_exceptions=True
    )
    refused = [it for it in found if isinstance(it, JoinRefused)]
    assert len(refused) == len(folders) - 1


async def test_duplicate_node_name_error_suggests_remove_agent(tmp_path: Path) -> None:
    async with running_registry() as client:
        await joined(client, tmp_path)
        text = await join_text(client, {"NodePrefix": "vm-"})
        (other := tmp_path / "other").mkdir()
        with pytest.raises(JoinRefused, match="weft operator remove-agent vm-1"):
            await joined(client, other, text=text)


async def test_registration_that_commits_after_the_agents_removal_leaves_no_node(client, tmp_path) -> None:
    await joined(client, tmp_path)
    body = {"Node": "vm-1", "Address": "10.0.0.9", "Service": {"Service": "web"}}
    await client.put("/v1/catalog/register", body)

    async def remove_first(writer, build, propose=Writer.propose):
        with preparing():  # as another request, which does not share the registration's conditions
            await propose(writer, lambda stamp: remove_agent(stamp, "vm-1"))
        return await propose(writer, build)

    with patch.object(Writer, "propose", remove_first):
        assert (await client.call("PUT", "/v1/catalog/register", body, X_Weft_Sync="1"))[0] == 403
    assert await client.get("/v1/catalog/node/vm-1") is None


async def test_malformed_address_counts_as_unreachable_server() -> None:
    with pytest.raises(ServersUnreachable, match="neither a host name nor an IP address"):
        await pinned_endpoint("127.0..1:8501", PIN, "")
    async with aiohttp.ClientSession() as session:
        with pytest.raises(ServersUnreachable):
            await look_up_cluster(session, Endpoint("127.0..1:8501", name="server.dc1.weft"))
