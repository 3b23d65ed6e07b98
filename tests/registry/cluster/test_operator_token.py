"""A management token that is replaced in the servers' files: both work meanwhile, then the old one ends."""

import os
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import AsyncMock, call

import pytest

from ca.sealing import Keyring, OperatorKey
from registry.acl.access import Access
from registry.acl.templates import GLOBAL_MANAGEMENT_ID
from registry.catalog.cross_table.acl import set_acl
from registry.catalog.cross_table.registrations import register
from registry.catalog.servers import ID_META
from registry.catalog.tables.acl_roles import Grants
from registry.catalog.tables.acl_tokens import ACL_HEAD, Token
from registry.cluster.operator_token import OperatorToken
from registry.cluster.servers import TOKEN_META
from registry.identity.authenticator import Authenticator
from registry.identity.current_secrets import CurrentSecrets
from registry.identity.errors import TokenUnknown
from registry.identity.management import ManagementToken
from registry.replica.port import MemberStatus, Result
from registry.replica.writer import Writer
from tests.support.control_plane.acl import acl_id
from tests.support.control_plane.catalog import MemoryCatalog, node, service, stamp
from weft.kernel.clock import SystemClock
from weft.kernel.errors import Unavailable

OLD, NEW = "the-token-before-this-one", "the-token-that-replaces-it"
KEYS = Keyring([OperatorKey(b"k" * 32)])


@dataclass
class ServersWithTokenFiles:
    """Servers on one log, each with a token file of its own."""

    world: MemoryCatalog = field(default_factory=MemoryCatalog.set_up)
    servers: dict[str, tuple[Authenticator, OperatorToken]] = field(default_factory=dict)

    async def propose(self, command: Any) -> Result:
        self.world.do(command)
        return Result(self.world.state.index)

    def view(self) -> Any:
        return self.world.state

    def members(self) -> tuple[MemberStatus, ...]:
        return tuple(MemberStatus(it, it, True, False, None, None) for it in self.servers)

    async def start(self, name: str, token: str, *, tells: bool = True) -> None:
        """Or start again, with another file. `tells` False: it is of a version that has no code to tell."""
        authenticator = Authenticator(
            secrets=CurrentSecrets(self.view, KEYS, ManagementToken(token) if token else None),
            datacenter="dc1",
            default_allow=False,
            now_ms=lambda: 1000,
            entropy=os.urandom,
        )
        writer = Writer(self, SystemClock(), os.urandom)  # type: ignore[arg-type]
        self.servers[name] = authenticator, OperatorToken(self, writer, self, authenticator)  # type: ignore[arg-type]
        code = {TOKEN_META: authenticator.management_hmac} if tells and token else {}
        row = service("consul", on=name, meta={ID_META: name, **code})
        self.world.do(register(stamp(), node(name), [row], []))

    async def look(self, leader: str = "a") -> None:
        for _, token in self.servers.values():
            await token.write()
        await self.servers[leader][1].revoke_replaced()

    def works(self, token: str) -> list[str]:
        """The servers on which it does."""
        return [name for name, (authenticator, _) in self.servers.items() if self._may(authenticator, token)]

    def _may(self, authenticator: Authenticator, token: str) -> bool:
        try:
            return authenticator.caller(self.world.state, token).may.allows("acl", "", Access.WRITE)
        except TokenUnknown:
            return False


@pytest.fixture
async def cluster() -> ServersWithTokenFiles:
    found = ServersWithTokenFiles()
    for name in "abc":
        await found.start(name, OLD)
    await found.look()
    return found


@pytest.mark.parametrize("leader", "abc")
async def test_old_token_works_until_all_servers_have_new_one(
    cluster: ServersWithTokenFiles, leader: str
) -> None:
    assert cluster.works(OLD) == [*"abc"]
    for name in "ab":
        await cluster.start(name, NEW)
        for _ in range(2):
            await cluster.look(leader)
        assert cluster.works(OLD) == cluster.works(NEW) == [*"abc"]
    await cluster.start("c", NEW)
    await cluster.look(leader)
    assert (cluster.works(OLD), cluster.works(NEW)) == ([], [*"abc"])


async def test_old_management_token_stays_valid_while_any_server_reports_none(
    cluster: ServersWithTokenFiles,
) -> None:
    """One of an earlier version, or one without a token file."""
    for name, token, tells in (("a", NEW, True), ("b", NEW, True), ("c", NEW, False), ("c", "", True)):
        await cluster.start(name, token, tells=tells)
        await cluster.look()
        assert cluster.works(OLD) == [*"abc"]


async def test_leader_logs_servers_with_different_token(
    cluster: ServersWithTokenFiles, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in "ab":
        await cluster.start(name, NEW)
    for _ in range(3):
        await cluster.look()
    (line,) = capsys.readouterr().out.splitlines()
    assert "servers have different management tokens" in line
    assert "servers=('c',)" in line
    assert NEW not in line


async def test_reverting_token_file_makes_old_management_token_valid_again(
    cluster: ServersWithTokenFiles,
) -> None:
    for name, token in (("a", NEW), ("b", NEW), ("c", NEW), ("b", OLD)):
        await cluster.start(name, token)
        await cluster.look()
    assert cluster.works(OLD) == cluster.works(NEW) == [*"abc"]


async def test_api_created_management_token_survives_file_rotation(cluster: ServersWithTokenFiles) -> None:
    """Though it may do the same and is called the same."""
    box = cluster.servers["a"][0].secret_box(cluster.world.state)
    secret = "made-by-hand-with-the-api"
    row = Token(
        acl_id(1),
        box.seal(secret, acl_id(1), b"n" * 12),
        "Initial Management Token",
        Grants((GLOBAL_MANAGEMENT_ID,)),
    )
    cluster.world.do(set_acl(stamp(), [row]))
    for name in "abc":
        await cluster.start(name, NEW)
    await cluster.look()
    assert (cluster.works(secret), cluster.works(OLD)) == ([*"abc"], [])


async def test_configured_token_disables_acl_bootstrap(cluster: ServersWithTokenFiles) -> None:
    """Also after it has gone from the files."""
    assert cluster.world.state[ACL_HEAD].bootstrap_index


def test_accessor_id_derivation_matches_earlier_versions() -> None:
    """The accessor as the first versions made it; the row is found by nothing else."""
    assert ManagementToken(OLD).accessor_id == "92941bde-da2f-422a-8597-badf2d64f547"


async def test_token_mac_depends_on_operator_key() -> None:
    token = ManagementToken(OLD)
    codes = {token.keyed_digest(OperatorKey(bytes([key]) * 32)) for key in (1, 1, 2)}
    assert len(codes) == 2
    assert not any(OLD in code or code in token.accessor_id.replace("-", "") for code in codes)


async def test_a_replaced_token_is_deleted_only_after_its_revocation_is_stored(
    cluster: ServersWithTokenFiles,
) -> None:
    for name in "abc":
        await cluster.start(name, NEW)
    store = AsyncMock(side_effect=[Unavailable("no majority"), None])
    authenticator, writer = cluster.servers["a"][0], Writer(cluster, SystemClock(), os.urandom)
    token = OperatorToken(cluster, writer, cluster, authenticator, store)
    with pytest.raises(Unavailable):
        await token.revoke_replaced()
    await token.revoke_replaced()
    assert store.await_args_list == [call([ManagementToken(OLD).accessor_id])] * 2
    assert cluster.works(OLD) == []
