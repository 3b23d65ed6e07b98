"""Sans-IO. Lists the access that a restore would open: what only the restored state allows."""

from collections.abc import Generator, Iterator
from itertools import chain

from ..catalog.rows import same_content
from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.intentions import INTENTION_DEFAULTS, INTENTIONS, SERVICE_INTENTIONS, WILDCARD
from ..catalog.tables.roots import ROOTS
from ..changes.access.compare import access_changes
from ..changes.access.finding import Level
from ..discovery_chain.chain import EntryKey
from ..mesh.exports import consumers
from .wider_rights import RightsComparison


def find_widenings(
    before: State, after: State, rights: RightsComparison | None, *, default_allow: bool, now_ms: int
) -> Generator[None, None, list[str]]:
    """Returns a sentence for each. `rights` is None without ACLs; `default_allow` is that of intentions."""
    keys = yield from _differing_entries(before, after)
    after = yield from _share_equal_intentions(before, after)
    findings = yield from access_changes(before, after, keys, default_allow)
    sentences = chain(
        (f"{finding.text} {finding.subject}" for finding in findings if finding.level is not Level.STRICTER),
        _exports(before, after),
        _roots(before, after, now_ms),
        rights.widenings() if rights else (),
    )
    found = dict[str, None]()
    for sentence in sentences:
        if sentence:
            found[sentence] = None
        yield
    return list(found)


def _differing_entries(before: State, after: State) -> Generator[None, None, list[EntryKey]]:
    keys = dict[EntryKey, None]()
    for one, other in (before, after), (after, before):
        for key, entry in one[CONFIG_ENTRIES].items():
            twin = other[CONFIG_ENTRIES].get(key)
            if twin is None or twin.body != entry.body:
                keys[entry.kind, entry.name] = None
            yield
        for key, intention in one[INTENTIONS].items():
            if not same_content(intention, other[INTENTIONS].get(key)):
                keys[SERVICE_INTENTIONS, intention.destination] = None
            yield
        for key, defaults in one[INTENTION_DEFAULTS].items():
            if not same_content(defaults, other[INTENTION_DEFAULTS].get(key)):
                keys[SERVICE_INTENTIONS, defaults.destination] = None
            yield
    return list(keys)


def _share_equal_intentions(before: State, after: State) -> Generator[None, None, State]:
    """`access_changes` skips the rows that are one object in both states, and visits the others at once."""
    shared = before[INTENTIONS]
    for key, _ in before[INTENTIONS].items():
        if key not in after[INTENTIONS]:
            shared = shared.without(key)
        yield
    for key, intention in after[INTENTIONS].items():
        if not same_content(intention, shared.get(key)):
            shared = shared.put(key, intention)
        yield
    return after.replace(slots=after.slots | {INTENTIONS: shared})


def _exports(before: State, after: State) -> Iterator[str]:
    """An export shows a peer the service's instances, even if no intention lets it call them."""
    present = consumers(before)
    for service, peers in consumers(after).items():
        for peer in sorted(peers.difference(present.get(service, ()), present.get(WILDCARD, ()))):
            yield f"this exports {service} to {peer}"


def _roots(before: State, after: State, now_ms: int) -> Iterator[str]:
    trusted = {root.signing_key_id for root in before[ROOTS].values()}  # a reissued root keeps its key
    for root in after[ROOTS].values():
        if root.signing_key_id not in trusted and root.not_after_ms > now_ms:
            yield f"this trusts the retired CA root {root.id}"
