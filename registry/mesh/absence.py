"""Tells the checks that an instance fails from those that are critical only because an agent is away."""

from ..catalog.tables.checks import CRITICAL, NODE_ALIVE_ID, Check

WHILE_AWAY = " while the agent was away"
"""Ends the output of a TTL or alias check that has turned critical without news of its instance."""


def is_due_to_absence(check: Check) -> bool:
    return check.status == CRITICAL and (check.id == NODE_ALIVE_ID or check.output.endswith(WHILE_AWAY))
