"""The effect of a write: who gains or loses access, what is revoked, and who must confirm the loss."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, NamedTuple

from weft.kernel.steps import Steps

from ..catalog.rows import same_content, with_values
from ..catalog.table import Table
from ..catalog.tables.acl_policies import POLICIES
from ..catalog.tables.acl_roles import ROLES
from ..catalog.tables.acl_tokens import TOKENS
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.credentials import CREDENTIALS
from ..catalog.tables.holders import places_of_token
from ..catalog.tables.intentions import INTENTION_DEFAULTS, INTENTIONS, SERVICE_INTENTIONS, Intention
from ..catalog.tables.leaves import LEAVES, service_leaf_key
from ..catalog.tables.losses import ANY, Loss, bounded
from ..catalog.tables.machines import MACHINES, entries_of
from ..catalog.tables.members import MEMBERS, MEMBERS_BY_ACCESSOR
from ..catalog.tables.peerings import PEERINGS, established_peer
from ..catalog.tables.revocations import REVOCATIONS
from ..catalog.tables.roots import ROOTS, active_root
from ..catalog.tables.services import SERVICES, get_instance
from ..changes.access.compare import access_changes, entry_gains
from ..changes.access.finding import AccessFinding, Level, States
from ..discovery_chain.chain import EntryKey
from ..liveness.cached_tokens import machine_token_name
from .changed import changed_rows
from .rights import RightsComparison

COMPARED_TABLES: tuple[Table[Any], ...] = (
    *(CONFIG_ENTRIES, INTENTIONS, INTENTION_DEFAULTS),
    *(TOKENS, POLICIES, ROLES),
    *(CREDENTIALS, LEAVES, REVOCATIONS, MEMBERS, MACHINES),
)
"""The large tables. A comparison is quick only if the states share their equal rows."""


class Defaults(NamedTuple):
    """What holds if no rule matches. `acl_allows` is None without access control."""

    intentions_allow: bool
    acl_allows: bool | None = None


class Effect(NamedTuple):
    """A gain is also a guard that is weakened, and a loss also one that is added."""

    gains: Sequence[AccessFinding] = ()
    losses: Sequence[AccessFinding] = ()
    ends: Sequence[AccessFinding] = ()
    to_confirm: Loss = Loss()

    def joined(self, later: Effect) -> Effect:
        return Effect(
            [*self.gains, *later.gains],
            [*self.losses, *later.losses],
            [*self.ends, *later.ends],
            self.to_confirm.joined(later.to_confirm),
        )


def find_effect(
    states: States, defaults: Defaults, forward: Sequence[AccessFinding] | None = None
) -> Steps[Effect]:
    """`forward` is the result of `access_changes`, if that is at hand. The loss has no index yet."""
    keys = yield from changed_entries(states)
    if forward is None:
        forward = yield from access_changes(*states, keys, defaults.intentions_allow)
    gains = [finding for finding in forward if finding.level is not Level.STRICTER]
    rights = None
    if defaults.acl_allows is not None:
        rights = RightsComparison(*states, default_allow=defaults.acl_allows)
    gains += yield from _collect(_other_gains(states, rights))
    losses = yield from entry_losses(states, keys, defaults)
    services = [finding.enforcer for finding in losses]
    for peer in _ended_peerings(states):
        losses.append(
            AccessFinding(Level.STRICTER, "this stops all calls to and from", peer, right="peering")
        )
        services.append(ANY)
    tokens = [machine_token_name(node) for node, _ in _unlisted(states)]
    text = "this takes off its machine's allowlist"
    losses += (_of_acl(text, f"{entry} on {node}") for node, entry in _unlisted(states))
    peers = list[str]()
    if rights:
        narrowed = yield from _collect(rights.narrowed_tokens())
        peers = yield from _collect(rights.peers_with_wider_copies(narrowed))
        tokens += narrowed
        ended = {old.accessor_id for old, new in changed_rows(states, TOKENS) if old and not new}
        for accessor in narrowed:
            text = "this deletes the token" if accessor in ended else "this takes rights from the token"
            losses.append(_of_acl(text, accessor))
        losses += yield from _collect(_stranded_instances(states, rights, narrowed))
    revoked = yield from _collect(_revoked_services(states))
    ends = yield from _collect(chain(_ended_instances(states), _ended_agents(states)))
    loss = Loss(frozenset(services), bounded(revoked), bounded(tokens), frozenset(peers))
    return Effect(gains, losses, ends, loss)


def entry_losses(states: States, keys: Sequence[EntryKey], defaults: Defaults) -> Steps[list[AccessFinding]]:
    """A change takes away what its reversal would open."""
    findings = yield from entry_gains(States(states.after, states.before), keys, defaults.intentions_allow)
    return [
        finding._replace(level=Level.STRICTER, text=finding.opposite)
        for finding in findings
        if finding.opposite
    ]


def changed_entries(states: States) -> Steps[list[EntryKey]]:
    keys = dict[EntryKey, None]()
    for old, new in changed_rows(states, CONFIG_ENTRIES):
        if (entry := old or new) and (old and old.body) != (new and new.body):
            keys[entry.kind, entry.name] = None
        yield
    for old_row, new_row in chain(changed_rows(states, INTENTIONS), changed_rows(states, INTENTION_DEFAULTS)):
        if (row := old_row or new_row) and not _says_the_same(old_row, new_row):
            keys[SERVICE_INTENTIONS, row.destination] = None
        yield
    return list(keys)


def _says_the_same(old: object, new: object) -> bool:
    if isinstance(old, Intention) and isinstance(new, Intention):
        old = with_values(old, updated_ms=new.updated_ms)
    return old is not None and same_content(old, new)


def _collect[T](items: Iterable[T | None]) -> Steps[list[T]]:
    """Drops repeats, and each None, by which a search lets other work run."""
    found = dict[T, None]()
    for item in items:
        if item is not None:
            found[item] = None
        yield
    return list(found)


def _of_acl(text: str, subject: str, level: Level = Level.STRICTER) -> AccessFinding:
    return AccessFinding(level, text, subject, right="acl")


def _other_gains(states: States, rights: RightsComparison | None) -> Iterator[AccessFinding | None]:
    trusted = {root.signing_key_id for root in states.before[ROOTS].values()}  # a reissued root keeps its key
    signing = active_root(states.before)
    for root in states.after[ROOTS].values():
        if root.signing_key_id not in trusted and root.not_after_ms > states.after.time_ms:
            yield AccessFinding(Level.WARNING, "this trusts the retired CA root", root.id)
        elif signing and root.signing_key_id != signing.signing_key_id and root == active_root(states.after):
            yield AccessFinding(Level.WARNING, "this signs again with the replaced CA root", root.id)
    if rights is None:
        return
    for sentence in rights.widenings():
        yield _of_acl(sentence, "", Level.OPENED) if sentence else None


def _ended_peerings(states: States) -> list[str]:
    names = (old.name for old, _ in changed_rows(states, PEERINGS) if old and old.trust_domain)
    return [name for name in names if not established_peer(states.after, name)]


def _unlisted(states: States) -> Iterator[tuple[str, str]]:
    """Yields the node and each entry that leaves its list."""
    for old, _ in changed_rows(states, MACHINES):
        if old:
            kept = entries_of(states.after, old.node)
            yield from ((old.node, entry) for entry in old.entries if entry not in kept)


def _revoked_services(states: States) -> Iterator[str | None]:
    serials = {new.serial for _, new in changed_rows(states, REVOCATIONS) if new}
    for leaf, _ in changed_rows(states, LEAVES):
        if leaf and leaf.serial in serials:
            serials.remove(leaf.serial)
            row = get_instance(states.before, leaf.instance_key)
            of_whole_service = leaf.instance_key.removeprefix(service_leaf_key(""))
            if row:
                yield row.connects_to or row.name
            else:
                yield of_whole_service if of_whole_service != leaf.instance_key else ANY
        yield None
    if serials:
        yield ANY


def _ended_instances(states: States) -> Iterator[AccessFinding | None]:
    for old, new in changed_rows(states, CREDENTIALS):
        if old and not new and get_instance(states.before, old.instance_key):
            yield AccessFinding(Level.WARNING, "this revokes the instance", old.instance_key, right="node")
        yield None


def _stranded_instances(
    states: States, rights: RightsComparison, narrowed: Iterable[str]
) -> Iterator[AccessFinding | None]:
    text = "this takes the right to its service from the token of the instance"
    for accessor in narrowed:
        for place in sorted(places_of_token(states.after, accessor)):
            row = states.after[SERVICES].get(place)
            if row and not row.connects_to and rights.loses_service(accessor, row.name):
                yield AccessFinding(Level.STRICTER, text, row.instance_key, right="node")
        yield None


def _ended_agents(states: States) -> Iterator[AccessFinding | None]:
    for member, kept in changed_rows(states, MEMBERS):
        if member and not kept and not member.silent_ms:
            yield AccessFinding(Level.WARNING, "this removes the agent of", member.node, right="operator")
    for token, stays in changed_rows(states, TOKENS):
        if token and not stays:
            for member in states.after[MEMBERS_BY_ACCESSOR].prefix((token.accessor_id,)):
                yield _of_acl("this stops all updates from the agent of", member.node, Level.WARNING)
        yield None
