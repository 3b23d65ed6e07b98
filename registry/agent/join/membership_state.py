"""The states of an agent's membership, and the operator's remedy for each. Sans-IO."""

from dataclasses import dataclass
from enum import StrEnum

RESTORED_SERVERS = (
    "stop the old servers, and let the agent reach the restored ones; to keep the old cluster instead, "
    "save a snapshot on one of its servers, and restore it there"
)
SET_CLOCK = "correct the clock: `timedatectl set-ntp true`"


class State(StrEnum):
    """The state of an agent's membership, as `GET /v1/agent/membership` shows it."""

    JOINED = "joined"
    JOINING = "joining"  # a temporary state that needs no action from the operator
    NO_SERVER = "no server"
    EXPIRED = "expired"
    REMOVED = "removed"
    CLONE = "clone"
    FOREIGN = "foreign cluster"
    WRONG_CLOCK = "wrong clock"
    NO_LEASE = "no lease"  # the agent has never had a join token


@dataclass(frozen=True, slots=True)
class MembershipStatus:
    state: State
    reason: str = ""


@dataclass(frozen=True, slots=True)
class RemedyContext:
    """The values that appear in a remedy. `spare_name` is the node name to suggest to a clone. `is_unit` is
    True if systemd runs the agent."""

    node: str
    spare_name: str
    server: str
    cluster_file: str  # the path of the file that binds the agent to its cluster
    is_unit: bool


def remedy(state: State, at: RemedyContext) -> str:
    """Returns what an operator must do to get the agent out of `state`, or "" if nothing is needed.

    The text is one line, with commands in backticks.
    """
    match state:
        case State.EXPIRED | State.REMOVED:
            return f"to admit it again, {_rejoin_instructions(at, at.node)}"
        case State.CLONE:
            return (
                f"to make this machine a new node, {_rejoin_instructions(at, at.spare_name)}; "
                f"if the other machine is gone for good, take these steps with the name {at.node}"
            )
        case State.NO_SERVER:
            how = "run `weft join NEW-ADDRESS`" if at.is_unit else "restart the agent with another --server"
            return f"start the servers; if they have new addresses, {how}"
        case State.FOREIGN:
            return (
                "restore this agent's cluster there, or start its servers; to change to the other cluster, "
                f"restart the agent with a join token of that cluster, or without {at.cluster_file}"
            )
        case State.WRONG_CLOCK:
            return SET_CLOCK
        case _:
            return ""


def _rejoin_instructions(at: RemedyContext, node: str) -> str:
    file = f"{node}.join"
    name = "" if node == at.node else f" --node-name {node}"
    if at.is_unit:
        use = f"run `weft join {at.server} --token-file {file}{name}` here"
    elif name:
        use = f"restart this agent with `--join-token-file {file}{name}`"
    else:
        use = f"copy {file} to this agent's --join-token-file"
    return f"run `weft join-token create --node {node} > {file}; chmod 600 {file}` as the operator, and {use}"


def describe_clock_skew(ahead_s: float) -> str:
    side = "ahead of" if ahead_s > 0 else "behind"
    return f"this machine's clock is {abs(ahead_s):.0f} s {side} the servers'"
