"""Finds how a change of config entries alters guards, the access checks that a request must pass.

The `Affects` annotations on the fields of each kind of entry select the guards to compare.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator
from itertools import chain
from typing import Any

from weft.kernel.steps import Steps

from ...catalog.state import State
from ...catalog.tables.config_entries import get_config
from ...config_entries.affects import Guards, Weakened
from ...config_entries.kinds import KINDS
from ...config_entries.settings import changed_settings, declared_effects
from ...discovery_chain.chain import EntryKey
from .addresses import diff_egress
from .finding import AccessFinding, Guarding, Level, States
from .gateways import diff_gateways
from .links import diff_links
from .services import diff_services
from .streams import diff_streams


def access_changes(
    before: State, after: State, keys: Collection[EntryKey], default_allow: bool
) -> Steps[list[AccessFinding]]:
    """Compares who may reach what in two states, and returns a finding for each difference.

    `keys` are the config entries that differ.
    """
    states = States(before, after)
    guarding, with_values = _sort_by_guard(keys)
    comparisons = chain(
        *(_diff_values(states, key) for key in with_values),
        diff_egress(states) if guarding[Guards.EGRESS] else (),
        diff_services(states, guarding, default_allow),
        diff_streams(states, guarding),
        diff_gateways(states, guarding),
        diff_links(states, guarding[Guards.LINK]),
    )
    findings = []
    for finding in comparisons:
        if finding:
            findings.append(finding)
        yield
    return findings


def entry_gains(
    states: States, keys: Collection[EntryKey], default_allow: bool
) -> Steps[list[AccessFinding]]:
    findings = yield from access_changes(*states, keys, default_allow)
    return [finding for finding in findings if finding.level is not Level.STRICTER]


def has_guards(kind: str) -> bool:
    """Whether config entries of this kind can change who may reach what."""
    return kind in KINDS and any(_sort_by_guard([(kind, "")]))


def _sort_by_guard(keys: Collection[EntryKey]) -> tuple[Guarding, list[EntryKey]]:
    """Groups entry keys by the kinds of guard that their fields can affect.

    Also returns the keys of the entries in which a single field is a guard by itself (`Weakened`).
    """
    guarding: Guarding = defaultdict(list)
    with_values = []
    for key in keys:
        kind: Any = KINDS[key[0]]
        declared = {effect.guards for effect in declared_effects(kind)}
        for guard in {guard for flags in declared if isinstance(flags, Guards) for guard in flags}:
            guarding[guard].append(key)
        if any(isinstance(guard, Weakened) for guard in declared):
            with_values.append(key)
    return guarding, with_values


def _diff_values(states: States, key: EntryKey) -> Iterator[AccessFinding | None]:
    """Yields a finding for each security setting of one entry that the change weakens.

    An absent mesh-wide entry is compared by its defaults. Any other entry is compared only if it exists both
    before and after, because it protects nothing while it is absent.
    """
    kind, name = key
    old, new = (get_config(state, kind, name) for state in states)
    if (old and new) or (KINDS[kind].ONLY_NAME and (old or new)):
        for path, affects, was, now in changed_settings(old, new):
            if isinstance(guard := affects.guards, Weakened) and guard.when(was, now):
                level = Level.OPENED if guard.is_evident else Level.WARNING
                yield AccessFinding(
                    level, guard.text.format(name=name), guard.subject.format(old=was) or path
                )
    yield None
