"""Handles `?effect` on API writes: reports who gains or loses access, and refuses unaccepted side effects.

Only a request with `?effect` is refused so, or gets the effect in its answer. Consul's clients send none.
"""

import dataclasses
from collections.abc import Collection, Iterable, Sequence
from functools import wraps
from typing import Annotated, cast

import orjson
from msgspec.structs import replace

from weft.answers import config as answers
from weft.answers.intentions import Preview
from weft.pb.catalog.v1.loss_pb2 import Receipt
from weft.protocol.overrides import override_id

from ..acl.access import Access
from ..catalog.apply import dry_run
from ..catalog.command import Builder
from ..catalog.cross_table.entry_versions import encode_version
from ..catalog.tables.losses import RECEIPTS, Loss, loss_to_pb
from ..catalog.upgrade_gate import is_upgraded
from ..changes.access.compare import access_changes
from ..changes.access.finding import AccessFinding, Level, States, format_findings, weakenings
from ..discovery_chain.chain import EntryKey
from ..effects.changed import has_changed_rows
from ..effects.effect import Effect, changed_entries, find_effect
from ..effects.repeats import last_write_of_entries, stored_version
from ..errors import NotAccepted
from ..observe.traffic import compute_in_slices
from ..replica.port import Result
from .http import parameters
from .http.declare import with_facts
from .http.handling import Call, CallHandler
from .http.operation import Status, Text
from .http.respond import Reply
from .http.route import Route
from .mesh.enforcement import defaults_of, find_unconfirmed, queries_for

LINES_MAX = 20  # of what a write grants; each set of a token's links has its own

EFFECT = parameters.flag(
    "effect",
    "Answer with a `Reviewed`, and refuse a write that does more than it names, unless `accept` fits.",
)
NOT_ACCEPTED = Status(409, Annotated[Text, "With `effect`: the write would do more than it names."])
ACCEPT = parameters.texts("accept", "The id that a refusal has given. It accepts what that has listed.")
SHOWN = parameters.text(
    "shown",
    "The `ID` of the `Preview` that the user has read, or `none`. A write that has other findings is refused "
    "with 409, unless `accept` fits.",
)


class Review:
    """What one attempt of a request has found. `repeated` are the losses of the write that it repeats."""

    def __init__(self, *, is_asked: bool) -> None:
        self.is_asked = is_asked
        self.effect = Effect()
        self.repeated: Sequence[Loss] = ()
        self.remains: list[str] = []
        self.has_changed = False
        self.is_accepted = False
        self.compared: tuple[States, list[AccessFinding]] | None = None
        self.planned: tuple[States, Effect] | None = None


def reviewed(route: Route) -> Route:
    """The option of a route whose writes may change access."""
    handler = cast(CallHandler, route.handler)

    @wraps(handler)
    async def write(call: Call) -> Reply:
        review = Review(is_asked=EFFECT.of(call.query))
        call = replace(call, review=review)
        reply = await handler(call)
        if not review.is_asked:
            return reply
        losses = [review.effect.to_confirm, *review.repeated]
        has_lost_own_rights = call.caller.accessor_id in losses[0].tokens  # so the client could not ask
        if has_lost_own_rights and not (await find_unconfirmed(call, losses[0])).unconfirmed:
            del losses[0]
        effect = render_effect(call, review.effect, losses)
        if review.remains:
            effect["Remains"] = review.remains
        result = orjson.loads(reply.body or b"null")
        return call.json(
            answers.Reviewed(Result=result, Changed=review.has_changed, Effect=effect), reply.headers
        )

    return with_facts(dataclasses.replace(route, handler=write), EFFECT)


def compares_once(route: Route) -> Route:
    """The option of a route that plans a write."""
    handler = cast(CallHandler, route.handler)

    @wraps(handler)
    async def plan(call: Call) -> Reply:
        return await handler(replace(call, review=Review(is_asked=False)))

    return dataclasses.replace(route, handler=plan)


def review_of(call: Call) -> Review:
    return call.review or Review(is_asked=False)


def require_accepted(
    call: Call, findings: Sequence[str], facts: Iterable[object], other_way: str = ""
) -> None:
    """Raises NotAccepted if there are findings, and the request lacks the id of `facts`."""
    if review_of(call).is_accepted:
        return
    if findings and (needed := override_id(facts)) not in ACCEPT.of(call.query):
        raise NotAccepted(findings, needed, other_way)


def render_preview(findings: list[str]) -> Preview:
    return {"Findings": findings, "ID": override_id(findings)}


def require_shown(call: Call, findings: Sequence[str]) -> None:
    """With `?shown=`, raises NotAccepted unless the user has read these findings.

    They must include all for which the write could be refused, because no later check asks again.
    """
    if SHOWN.is_in(call.query):
        if SHOWN.of(call.query) != override_id(findings):
            require_accepted(call, findings, findings)
        review_of(call).is_accepted = True


def describe_effect(call: Call, effect: Effect) -> list[str]:
    shown = render_effect(call, effect)
    return [*shown["Weakens"], *shown["Grants"], *shown["Takes"], *shown["Ends"]]


def render_effect(call: Call, effect: Effect, losses: Iterable[Loss] = ()) -> answers.WriteEffect:
    gains = visible(call, effect.gains)
    return {
        "Weakens": format_findings(gains, Level.WARNING),
        "Grants": _at_most(format_findings(gains, Level.OPENED)),
        "Takes": format_findings(visible(call, effect.losses), *Level),
        "Ends": format_findings(visible(call, effect.ends), *Level),
        "Confirm": [query for loss in losses for query in queries_for(call, loss)],
    }


def _at_most(lines: list[str]) -> list[str]:
    if len(lines) <= LINES_MAX:
        return lines
    return [*lines[:LINES_MAX], f"and {len(lines) - LINES_MAX:,} more"]


def visible(call: Call, findings: Iterable[AccessFinding]) -> list[AccessFinding]:
    """Of a hidden warning, it tells that there is one."""
    may = call.caller.may
    shown = []
    for finding in findings:
        if finding.service and finding.right == "mesh":
            may_read = may.allows_intention(finding.service, Access.READ)
        else:
            may_read = may.allows(finding.right, "", Access.READ)
        if may_read:
            shown.append(finding)
        elif finding.level is Level.WARNING or finding.lifts:
            shown.append(
                AccessFinding(Level.WARNING, "this also changes", "guards that the token may not read")
            )
    return shown


# Config entries


async def compare_entries(call: Call, states: States, keys: Collection[EntryKey]) -> list[AccessFinding]:
    """Returns `access_changes`, which it works out once for a request."""
    review = review_of(call)
    if review.compared is None or review.compared[0].after is not states.after:
        review.compared = (
            states,
            await compute_in_slices(access_changes(*states, keys, call.parts.default_allow)),
        )
    return review.compared[1]


async def effect_of_entries(call: Call, states: States, keys: Collection[EntryKey]) -> Effect:
    """Returns `find_effect`, which it works out once for a request."""
    review = review_of(call)
    if review.planned is None or review.planned[0].after is not states.after:
        forward = await compare_entries(call, states, keys)
        review.planned = states, await compute_in_slices(find_effect(states, defaults_of(call), forward))
    return review.planned[1]


async def note_entries(call: Call, states: States, keys: Collection[EntryKey]) -> None:
    """Call it after the commit, so that it never delays a deny."""
    if review_of(call).is_asked:
        changed = await compute_in_slices(changed_entries(states))
        if changed:
            add_effect(call, await effect_of_entries(call, states, keys))


async def note_repeat(call: Call, keys: Collection[EntryKey], source: str = "") -> None:
    """If the request has changed nothing, it repeats the last write of these entries, or of one intention.

    So does one that has changed only an intention's description.
    """
    review = review_of(call)
    is_news = (review.effect.gains or review.effect.losses) if source else review.has_changed
    if review.is_asked and not is_news:
        last = last_write_of_entries(call.parts.log.view(), keys, defaults_of(call), source)
        review.repeated = (await compute_in_slices(last)).losses


async def refuse_entries(
    call: Call,
    states: States,
    keys: Collection[EntryKey],
    lifted: Sequence[AccessFinding],
    other_way: str = "",
) -> None:
    """Raises NotAccepted if the change lifts these restrictions, and the request lacks its id."""
    findings = format_findings(visible(call, lifted), *Level)
    require_accepted(call, findings, await facts_of_entries(call, states, keys), other_way)


async def facts_of_entries(call: Call, states: States, keys: Collection[EntryKey]) -> list[object]:
    """What the id of a change covers: the entries' stored and new versions, and all that it opens."""
    before, after = states
    findings = weakenings(await compare_entries(call, states, keys))
    read = {*keys, *(finding.lifts for finding in findings if finding.lifts)}
    return [
        *((finding.text, finding.subject) for finding in findings),
        *((key, stored_version(before, key)) for key in read),
        *((key, encode_version(after, key)) for key in keys),
    ]


# Other objects


async def propose(
    call: Call,
    build: Builder,
    receipt: Receipt,
    *,
    if_unrecorded: Loss | None = None,
) -> Result:
    """Proposes a command with the receipt of its effect.

    A command that changes nothing repeats the write of the stored receipt, or else `if_unrecorded`.
    """
    review = review_of(call)
    command = call.parts.writer.build_command(build)
    before = call.parts.log.view()
    states = States(before, dry_run(before, command))
    effect = await compute_in_slices(find_effect(states, defaults_of(call)))
    if SHOWN.is_in(call.query):
        require_shown(call, describe_effect(call, effect))
    is_repeat = not (review.has_changed or has_changed_rows(states))
    if not is_repeat and is_upgraded(before):  # 0.6.0 lacks the field
        command.receipt.CopyFrom(receipt)
        command.receipt.loss.CopyFrom(loss_to_pb(review.effect.to_confirm.joined(effect.to_confirm)))
    result = await call.parts.writer.propose_stamped(command)
    if not is_repeat:
        add_effect(call, effect)
        return result
    stored = (before[RECEIPTS].get((receipt.kind, name)) for name in receipt.names)
    review.repeated = list({row.loss: None for row in stored if row}) or list(filter(None, [if_unrecorded]))
    return result


def add_effect(call: Call, effect: Effect) -> None:
    review = review_of(call)
    review.has_changed = True
    loss = effect.to_confirm._replace(at_index=call.parts.log.view().index)
    review.effect = review.effect.joined(effect._replace(to_confirm=loss))
