"""Loads an agent's membership from its data directory, or gets a new membership with a join token."""

from collections.abc import Callable, Sequence
from pathlib import Path

from weft.kernel.errors import ConfigError

from ...identity.join_text import JoinText
from .files import Membership, MembershipFiles
from .joining import Joiner


def load_membership(directory: Path, node: str, datacenter: str, *, may_be_new: bool) -> Membership | None:
    """Returns the stored membership, or None if the agent must join as a new node.

    `node` and `datacenter` are "" if not configured. `may_be_new` means that the directory is a copy and the
    agent has a join token. Raises MembershipDamaged, ConfigError.
    """
    membership = MembershipFiles(directory).load("" if may_be_new else node)
    if membership is None or not membership.has_name(node):
        return None
    if datacenter not in ("", membership.datacenter):
        raise ConfigError(
            f"--datacenter {datacenter}: this agent has joined {membership.datacenter}; omit the option"
        )
    return membership


async def join_cluster(
    directory: Path,
    join_token: str,
    servers: Sequence[str],
    name: str,
    datacenter: str,
    random: Callable[[], float],
    *,
    is_ephemeral: bool,
) -> Membership:
    """Joins once a server answers. Raises JoinRefused, MembershipDamaged, ConfigError, EnvironmentProblem."""
    files = MembershipFiles(directory)
    text = JoinText.parse(join_token)
    return await Joiner(servers, text, name, datacenter, files, random, is_ephemeral=is_ephemeral).join()
