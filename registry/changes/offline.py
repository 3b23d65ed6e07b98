"""Validates config entries without a registry, as if they were the only ones."""

from collections.abc import Sequence

from weft.answers import config as answers
from weft.protocol.change_limits import PROBLEMS_MAX

from ..catalog.state import Cluster, State
from ..catalog.steps import run_steps
from ..errors import MissingEntry, MissingResolver
from .plan import build_plan, locate_errors, read_entries
from .warnings import PlanWarning, offline_warnings

OFFLINE = State(cluster=Cluster("", "dc1", "offline.consul"))
_UNKNOWN = "An offline plan does not check other entries, instances, permissions, calls or private keys."


def validate_offline(bodies: Sequence[bytes]) -> answers.Plan:
    """Returns `Errors`, `Warnings` and `Notes` as `/v1/mesh/plan` does. A reference to a missing entry is
    only a warning, because the registry may have that entry."""
    writes, problems = run_steps(read_entries(State(), bodies))
    warnings = []
    if not problems:
        plan = run_steps(build_plan(OFFLINE, writes))
        warnings = run_steps(offline_warnings(plan))
        for refusal, problem in zip(plan.refusals, locate_errors(plan, plan.refusals), strict=True):
            if isinstance(refusal.error, MissingEntry | MissingResolver) and problem.at is not None:
                text = f"unless the registry has more entries, {refusal.error}"
                warnings.append(PlanWarning(writes[problem.at].key, problem.field, text))
            else:
                problems.append(problem)
    return {
        "Errors": [problem.document for problem in dict.fromkeys(problems[:PROBLEMS_MAX])],
        "Warnings": [warning.document for warning in dict.fromkeys(warnings[:PROBLEMS_MAX])],
        "Notes": [_UNKNOWN],
    }
