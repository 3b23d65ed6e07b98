"""Finds all that a change does to guards. The fields of each kind say which guards to compare."""

from collections import defaultdict
from collections.abc import Collection, Iterator
from itertools import chain
from typing import Any

from ...catalog.state import State
from ...catalog.tables.config_entries import get_config
from ...config_entries.affects import Guards, Weakened
from ...config_entries.kinds import KINDS
from ...config_entries.settings import changed_settings, declared_effects
from ...discovery_chain.chain import EntryKey
from ...measurements.flows import Steps
from .addresses import diff_egress
from .finding import Finding, Guarding, Level, States
from .gateways import diff_gateways
from .links import diff_links
from .services import diff_services
from .streams import diff_streams


def access_changes(
    before: State, after: State, keys: Collection[EntryKey], default_allow: bool
) -> Steps[list[Finding]]:
    """`keys` are the config entries that differ."""
    findings, states = [], (before, after)
    guarding: Guarding = defaultdict(list)
    valued = []
    for key in keys:
        kind: Any = KINDS[key[0]]
        guards = {it.guards for it in declared_effects(kind)}
        for guard in {each for it in guards if isinstance(it, Guards) for each in it}:
            guarding[guard].append(key)
        if any(isinstance(it, Weakened) for it in guards):
            valued.append(key)
    for it in chain(
        *(_diff_values(states, key) for key in valued),
        diff_egress(states) if guarding[Guards.EGRESS] else (),
        diff_services(states, guarding, default_allow),
        diff_streams(states, guarding),
        diff_gateways(states, guarding),
        diff_links(states, guarding[Guards.LINK]),
    ):
        if it:
            findings.append(it)
        yield
    return findings


def _diff_values(states: States, key: EntryKey) -> Iterator[Finding | None]:
    """Without a mesh-wide entry, its defaults apply. Another entry guards nothing while it is absent."""
    old, new = (get_config(it, *key) for it in states)
    if (old and new) or (KINDS[key[0]].ONLY_NAME and (old or new)):
        for path, affects, was, now in changed_settings(old, new):
            if isinstance(guard := affects.guards, Weakened) and guard.when(was, now):
                level = Level.OPENED if guard.is_evident else Level.WARNING
                yield Finding(level, guard.text.format(name=key[1]), guard.subject.format(old=was) or path)
    yield None
