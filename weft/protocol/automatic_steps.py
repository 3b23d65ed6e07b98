"""Constants for the steps that the Raft leader takes by itself, such as advancing a canary or rolling back.

Servers and commands share them: the author of such a step in a history, the event of a stuck one, the timeout
of a canary's step, and the fewest calls on which a service is judged.
"""

LEADER = "the leader"  # the author of a change that no request has made
STUCK = "stuck"  # the event with which the leader pauses a canary that it cannot roll back

PATIENCE_INTERVALS = 10
DEPLOY_S = 900

# The leader enforces these for stop conditions, and commands warn of them at the start.
REQUESTS_MIN = 20
"""The fewest calls needed to evaluate a condition. One failure in three calls is no reliable rate."""

QUIET_SPAN_S = 30
"""A condition on a quiet service looks back this far. With too few calls even then, it is blind."""


def step_timeout_s(interval_s: float, patience_s: float, *, is_deploy: bool) -> float:
    """The time limit of a canary's step, or with `is_deploy`, of its wait for the first new instance.

    It is at least two intervals, as a new leader starts over. A patience of 0 means the default.
    """
    default_s = max(PATIENCE_INTERVALS * interval_s, DEPLOY_S if is_deploy else 0)
    return max(patience_s or default_s, 2 * interval_s)
