"""Recognises checks that are critical only because an agent is down, and not because an instance fails."""

from collections.abc import Iterable

from weft.kernel.codes import Code
from weft.protocol.check_outputs import code_of_output

from ..catalog.tables.checks import CRITICAL, NODE_ALIVE_ID, Check


def is_due_to_absence(check: Check) -> bool:
    if check.status != CRITICAL:
        return False
    return check.id == NODE_ALIVE_ID or code_of_output(check.output, check.code).code is Code.AGENT_AWAY


def has_failed(checks: Iterable[Check]) -> bool:
    """Whether a check is critical for another reason than the absence of its agent."""
    return any(check.status == CRITICAL and not is_due_to_absence(check) for check in checks)
