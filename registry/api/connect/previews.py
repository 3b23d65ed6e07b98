"""The warnings that a client shows its user before it writes config entries or an intention.

A write with `?shown=` names the preview that the user has read, and is refused if its warnings differ.
"""

from collections.abc import Collection

from ...changes.access.finding import Level, States, format_findings, weakenings
from ...discovery_chain.chain import EntryKey
from ...observe.traffic import compute_in_slices
from .. import review
from ..http.handling import Call
from ..mesh.ineffective_denies import find_ineffective
from .unapplied_limits import unapplied_limits


async def of_entries(call: Call, states: States, keys: Collection[EntryKey]) -> list[str]:
    effect = await review.effect_of_entries(call, states, keys)
    lines = (*review.describe_effect(call, effect), *await of_intention(call, states, keys))
    unapplied = review.visible(call, await unapplied_limits(call, states, keys))
    return list(dict.fromkeys((*lines, *format_findings(unapplied, *Level))))


async def of_intention(call: Call, states: States, keys: Collection[EntryKey]) -> list[str]:
    """It leaves out who gains and loses access, because the write itself names that."""
    lifted = review.visible(call, weakenings(await review.compare_entries(call, states, keys)))
    return format_findings(lifted, *Level) + await compute_in_slices(find_ineffective(call, states))


async def require_shown(call: Call, states: States, keys: Collection[EntryKey]) -> None:
    """Raises NotAccepted."""
    if review.SHOWN.is_in(call.query):
        review.require_shown(call, await of_entries(call, states, keys))
