"""The two steps that an operator takes: adding the servers' next root, and retiring the old one."""

import asyncio
import os
import time
from collections.abc import Collection
from datetime import UTC, datetime

from cryptography.hazmat.primitives.asymmetric import ec

from ca.bundle import certificate_pem
from ca.provider import private_pem
from ca.server_identity import new_server_root
from weft.protocol.overrides import override_id
from weft.protocol.server_roots import roots_digest

from ..catalog.tables.peer_links import PEER_LINKS
from ..cluster.secrets_manager import SecretsManager
from ..cluster.servers import Members
from ..errors import Conflict, NotAccepted
from ..identity.join_secrets import live_tokens
from ..identity.serial import new_serial
from ..identity.server_roots import ServerRoots
from ..peering.links import PeerLinks
from ..replica.writer import Writer
from .dependants import Evidence, find_dependants
from .holders import Answers, Holders, holds_root

WAIT_S = 3.0  # for each round of confirmations; an agent gives the whole request 10 s
PAUSE_S = 0.2
_OTHER_WAY = "Wait until these have the new root"


class RootRotation:
    """Runs on the leader, which holds the peers' streams. `members` is None with etcd.

    Both steps return whether they have changed anything. They raise InvalidCommand if the servers have
    certificates of their own, Conflict, and the errors of `Log.propose`.
    """

    def __init__(
        self,
        writer: Writer,
        members: Members | None,
        secrets: SecretsManager,
        holders: Holders,
        links: PeerLinks,
    ) -> None:
        self._writer = writer
        self._members = members
        self._secrets = secrets
        self._holders = holders
        self._links = links
        self._stepping = asyncio.Lock()

    async def begin(self) -> bool:
        """Adds a new root. One that was added before stays, unless no server that answers has its key."""
        async with self._stepping:
            roots = await self._secrets.roots_to_rotate()
            if roots.is_rotating:
                answers = await self._holders.ask_all()
                if any(holds_root(answer, roots.pem) for _, answer in answers):
                    return False
            # This drops a root whose key is lost. During an upgrade, it is refused before anything changes.
            roots = await self._secrets.set_roots(roots, certificate_pem(roots.signer), is_switched=True)
            key = ec.generate_private_key(ec.SECP256R1())
            now = datetime.fromtimestamp(self._writer.now_ms() / 1000, UTC)
            root = new_server_root(self._writer.view().datacenter, key, new_serial(os.urandom), now)
            await self._secrets.prepare_root_key(private_pem(key).decode())
            pem = roots.pem + certificate_pem(root)
            await self._secrets.set_roots(roots, pem, is_switched=False)
            await self._await_servers(pem, must_sign=False)
            return True

    async def retire(self, accepted: Collection[str]) -> bool:
        """Raises NotAccepted if anybody may need the old root, unless `accepted` has the refusal's id."""
        async with self._stepping:
            roots = await self._secrets.roots_to_rotate()
            if not roots.is_rotating:
                return False
            await self._check_dependants(roots, accepted)
            if not roots.is_switched:
                roots = await self._secrets.set_roots(roots, roots.pem, is_switched=True)
            # A server that still showed its old certificate could never reach the others again.
            if late := await self._await_servers(roots.pem, must_sign=True):
                raise Conflict(f"the new root signs, but the old one is still trusted: {late}")
            await self._secrets.set_roots(roots, certificate_pem(roots.signer), is_switched=True)
            return True

    async def _await_servers(self, pem: str, *, must_sign: bool) -> str:
        ends = time.monotonic() + WAIT_S
        while True:
            late = _late_servers(await self._holders.ask_all(), pem, must_sign=must_sign)
            if not late or time.monotonic() >= ends:
                return late
            await asyncio.sleep(PAUSE_S)

    async def _check_dependants(self, roots: ServerRoots, accepted: Collection[str]) -> None:
        ends = time.monotonic() + WAIT_S
        while True:
            answers = await self._holders.ask_all(lists_clients=True)
            late = _late_servers(answers, roots.pem, must_sign=False)
            findings = self._dependants(roots, answers)
            needed = override_id([*findings, roots.pem])
            if not late and (not findings or needed in accepted):
                return
            if time.monotonic() < ends:
                await asyncio.sleep(PAUSE_S)
            elif late:
                raise Conflict(f"nothing was written: {late}")
            else:
                raise NotAccepted(findings, needed, _OTHER_WAY)

    def _dependants(self, roots: ServerRoots, answers: Answers) -> list[str]:
        state = self._writer.view()
        now_ms = self._writer.now_ms()
        peers = {}
        for link in state[PEER_LINKS].values():
            if session := self._links.peer_state(link).open_session:
                peers[link.name] = session.server_roots_digest == roots_digest(roots.pem)
        evidence = Evidence(
            servers=[answer for _, answer in answers if answer],
            peers=peers,
            dropped_servers=self._members.dropped() if self._members else (),
            live_join_tokens=list(live_tokens(state, self._secrets.held.keyring, now_ms)),
        )
        return find_dependants(state, evidence, now_ms)


def _late_servers(answers: Answers, pem: str, *, must_sign: bool) -> str:
    """Returns one line on the members that have not come so far, or ""."""
    late = []
    for server, answer in answers:
        if not holds_root(answer, pem, must_sign=must_sign):
            late.append(f"{server.name} ({server.member.address})")
    if not late:
        return ""
    return (
        f"these servers have not confirmed the new root: {', '.join(late)}. Start each, or remove it with "
        "`weft operator raft remove-peer`, and run the command again"
    )
