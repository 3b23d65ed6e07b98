"""The names by which clients recognise what the leader has done by itself, and how long it waits."""

LEADER = "the leader"  # the author of a change that no request has made
STUCK = "stuck"  # the event with which the leader pauses a canary that it cannot roll back

PATIENCE_INTERVALS = 10
DEPLOY_S = 900


def step_timeout_s(interval_s: float, patience_s: float, *, is_deploy: bool) -> float:
    """The time limit of a canary's step, or with `is_deploy`, of its wait for the first new instance.

    It is at least two intervals, as a new leader starts over. A patience of 0 means the default.
    """
    default_s = max(PATIENCE_INTERVALS * interval_s, DEPLOY_S if is_deploy else 0)
    return max(patience_s or default_s, 2 * interval_s)
