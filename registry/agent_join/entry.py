"""From a data directory, and a join token where there is one, to a membership."""

from collections.abc import Callable, Sequence
from pathlib import Path

from weft.kernel.errors import ConfigError

from ..identity.join_text import JoinText
from .files import Membership, MembershipFiles
from .joining import Joiner


def kept_membership(directory: Path, node: str, datacenter: str, *, may_be_new: bool) -> Membership | None:
    """The membership in `directory`, unless the agent is to become another node.

    `node` and `datacenter` are as given, "" if not. `may_be_new`: the directory is a copy, and there is a
    join token. Raises MembershipDamaged, ConfigError.
    """
    known = MembershipFiles(directory).load("" if may_be_new else node)
    if known is None or node not in ("", known.node):
        return None
    if datacenter not in ("", known.datacenter):
        raise ConfigError(
            f"--datacenter {datacenter}: this agent has joined {known.datacenter}; leave the option out"
        )
    return known


async def enter(
    directory: Path,
    join_token: str,
    servers: Sequence[str],
    node: str,
    datacenter: str,
    draw: Callable[[], float],
) -> Membership:
    """A new membership. Waits until a server answers.

    Raises JoinRefused, MembershipDamaged, ConfigError, EnvironmentProblem.
    """
    files = MembershipFiles(directory)
    return await Joiner(servers, JoinText.parse(join_token), node, datacenter, files, draw).join()
