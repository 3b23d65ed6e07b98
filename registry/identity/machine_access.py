"""Authenticates the programs on an agent's or a server's own machine that have no valid ACL token.

They present a local secret, which derives from the key in the data directory, or the expired or deleted token
that registered their instance. Both are turned into the tokens of `machine_tokens.py`.
"""

import asyncio
import math
import os
from pathlib import Path

from weft.kernel.files import read_token
from weft.kernel.presence import exists
from weft.kernel.saver import saver_of
from weft.pb.catalog.v1.command_pb2 import Registrant
from weft.protocol.machines import (
    KEY_FILE,
    LOCAL_PREFIX,
    REFUSAL_FILE,
    keyed_code,
    split_subject,
    subject_of_secret,
)

from ..acl.caller import Caller
from .machine_tokens import ENTRY, PROOF, Claim, is_signed, parse_claim

KEY_BYTES = 32
RENEWAL_PAUSE_S = 10.0  # any local user can ask for a renewal, and each starts a program


class MachineAccess:
    """Turns local secrets, and ended tokens that have registered instances here, into machine tokens.

    This class shares no secret with the servers, and so changes no token. Agents and servers extend it.
    """

    def __init__(self, node: str = "", data_dir: Path | None = None) -> None:
        """Reads the machine's key, or makes it. Raises ConfigError."""
        self.node = node
        self.generations: dict[str, int] = {}  # the newest that was used of each entry's local secret
        self._renewal_asked_at = -math.inf
        self.key_file = data_dir.absolute() / KEY_FILE if data_dir else None
        self._is_saved = self.key_file is None or exists(self.key_file)
        if self.key_file and self._is_saved:
            self._key = read_token(self.key_file)
            return
        self._key = os.urandom(KEY_BYTES).hex()
        if data_dir:  # in the background, because a full disk must not stop the start
            saver_of(data_dir).save(data_dir / KEY_FILE, f"{self._key}\n".encode())

    async def wait_for_key_file(self) -> None:
        """Waits a few seconds for a new key to reach the disk, where the commands of this machine read it."""
        if self.key_file and not self._is_saved:
            self._is_saved = not await saver_of(self.key_file.parent).flush()

    def shared_secret(self) -> str:
        """The secret that the servers know this machine by, or "" if there is none."""
        return ""

    def is_local_secret(self, token: str) -> bool:
        """Whether the token is a local secret of any key, or stands for one."""
        return token.startswith(LOCAL_PREFIX) or self.stands_for_local_secret(token)

    def ask_for_renewal(self) -> None:
        """Has systemd renew the local secrets that its units store."""
        runtime_dir = os.environ.get("RUNTIME_DIRECTORY", "").partition(":")[0]
        now = asyncio.get_running_loop().time()
        if runtime_dir and now >= self._renewal_asked_at + RENEWAL_PAUSE_S:
            self._renewal_asked_at = now
            saver_of(Path(runtime_dir)).save(Path(runtime_dir, REFUSAL_FILE), b"")

    def own_registrant(self, caller: Caller, secret: str, *, is_local: bool) -> Registrant | None:
        """Describes the caller of a registration here, for a server's log. An agent reports it later."""
        return None

    def proof(self, secret: str) -> str:
        return keyed_code(self._key, "proof", secret)

    def token_for_instances(self, secret: str) -> str:
        """The machine token for the instances that `secret` has registered here."""
        return Claim(self.node, PROOF, self.proof(secret)).token(self.shared_secret())

    def resolve_local_secret(self, secret: str) -> str:
        """Returns the machine token for a local secret, and any other secret as it is."""
        subject = subject_of_secret(self._key, secret) if secret.startswith(LOCAL_PREFIX) else ""
        shared = self.shared_secret() if subject else ""
        if not shared:
            return secret
        entry, generation = split_subject(subject)
        if generation > self.generations.get(entry, 0):
            self.generations[entry] = generation
        return Claim(self.node, ENTRY, subject).token(shared)

    def stands_for_local_secret(self, token: str) -> bool:
        """Whether `resolve_local_secret` has made this token. It asks no server, and so not the list."""
        claim = parse_claim(token)
        shared = self.shared_secret()
        return bool(claim and shared and claim.kind == ENTRY and is_signed(token, claim, [shared]))

    async def resolve(self, secret: str, *, may_have_ended: bool) -> str:
        """Returns the token with which a program of this machine keeps its instances.

        `may_have_ended`: the request is only a sign of life, which needs no token that still works.
        """
        return self.resolve_local_secret(secret)
