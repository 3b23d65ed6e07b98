"""Validates config entries without a registry, as if they were the only ones."""

from collections.abc import Sequence

import orjson

from weft.answers import config as answers
from weft.kernel.steps import run_steps
from weft.protocol.changes import PROBLEMS_MAX

from ..catalog.cross_table.entry_sets import Write, stage_writes
from ..catalog.schema import new_draft
from ..catalog.state import Cluster, State
from ..config_entries.kinds import encode_entry, entry_from_json
from ..errors import MissingEntry, MissingResolver
from .flaws import find_flaws
from .ignored import narrowing_fields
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


def find_stored_flaws(bodies: Sequence[bytes], ignored: Sequence[answers.Finding]) -> list[answers.Finding]:
    """Returns the flaws of a registry's entries, as `/v1/mesh/entries` and `/v1/mesh/ignored` show them.

    Only the registry knows its instances, so each of its remarks on a limit or a guard counts too.
    """
    entries = [entry_from_json(orjson.loads(body)) for body in bodies]
    writes = [Write((entry.kind, entry.name), entry, encode_entry(entry)) for entry in entries]
    draft = new_draft(OFFLINE, 1, 0)
    run_steps(stage_writes(draft, writes))
    state = draft.state
    found = {
        (entry.kind, entry.name, flaw.path): PlanWarning((entry.kind, entry.name), *flaw).document
        for entry in entries
        for flaw in run_steps(find_flaws(state, entry, lambda _: True))
    }
    by_key = {write.key: write.entry for write in writes}
    for row in ignored:
        entry = by_key.get((row["Kind"], row["Name"]))
        if entry and narrowing_fields(entry, row["Field"]):
            found.setdefault((row["Kind"], row["Name"], row["Field"]), row)
    return list(found.values())
