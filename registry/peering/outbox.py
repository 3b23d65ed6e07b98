"""Computes the updates for one peer: the difference between our exports and its imports. Sans-IO.

Changes are tracked per "subject": one service, the list of services, our trust bundle, our gateways, or all
shared roles. The queue holds only names, so a slow peer costs no memory and gets only the newest content.
"""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from ca.bundle import serial_bytes
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedTrust

from ..catalog.acl_rules import WATCH_ACL
from ..catalog.state import Read, State, WatchKey
from ..catalog.tables.revocations import REVOCATIONS, WATCH_REVOCATIONS
from ..catalog.tables.roots import ROOTS, WATCH_ROOTS
from ..mesh.exports import export_gateways, export_service, exported_names, strip_long_tags
from . import limits
from .admission import digest
from .errors import PeeringRefused, sanitise_text
from .role_outbox import RoleOutbox

# The queue keys of the subjects that are no service. No service name contains a NUL.
NAMES = "\0names"
TRUST = "\0trust"
GATEWAYS = "\0gateways"
ACL = "\0acl"  # in an Ack, the key of a role or token follows

Watches = dict[str, tuple[WatchKey, ...]]
"""The watch keys of each exported item. An empty tuple means that the item is no longer exported."""


class _InFlight(NamedTuple):
    since: float  # the time of the update's oldest change
    subjects: tuple[str, ...]
    acl_keys: tuple[str, ...]


def describe_subject(subject: str) -> str:
    """Names a part of an update for an operator. Returns "" for a service."""
    if subject.startswith(ACL):
        return "shared roles and tokens"  # their ids need acl:read
    return {TRUST: "CA roots and revocations", GATEWAYS: "mesh gateways"}.get(subject, "")


def export_trust(state: State) -> Read[ExportedTrust]:
    """Returns our roots and revocations. Of too many revocations, keeps those that expire last."""
    domain = state.cluster.trust_domain if state.cluster else ""
    trust = ExportedTrust(
        roots_der=[row.certificate_der for row in state[ROOTS].values() if row.trust_domain == domain]
    )
    ours = (row for row in state[REVOCATIONS].values() if row.trust_domain == domain)
    for row in deque(ours, maxlen=limits.REVOCATIONS_MAX):
        trust.revocations.leaves.add(
            serial=serial_bytes(row.serial),
            trust_domain=domain,
            not_after_unix_s=-(-row.not_after_ms // 1000),
        )
    return state.read(trust, WATCH_ROOTS, WATCH_REVOCATIONS)


class Outbox:
    """The sending side of one stream. Raises PeeringRefused if the peer's list of imports is invalid."""

    def __init__(
        self, peer: str, inventory: pb.Inventory, now: float, roles: RoleOutbox | None = None
    ) -> None:
        if len(inventory.services) > limits.SERVICES_MAX or not all(map(str.isprintable, inventory.services)):
            raise PeeringRefused(f"the inventory must have at most {limits.SERVICES_MAX} printable names")
        self.refused: dict[str, str] = {}  # subject -> why the peer refused it
        self.roles = roles  # None unless the peer accepts them
        self._peer = peer
        self._began = now
        self._peer_digests = {**inventory.services, TRUST: inventory.trust, GATEWAYS: inventory.gateways}
        self._listed: Read[tuple[str, ...]] | None = None
        self._names: set[str] = set()
        self._trust_index = 0  # of the state from which the trust bundle was last exported
        # Maps each exported item that has changed to the time of its oldest unsent change.
        self._changed = dict.fromkeys((NAMES, TRUST, GATEWAYS, *inventory.services), now)
        self._in_flight: deque[_InFlight] = deque()
        if roles:
            self.mark_changed(ACL, now)

    def mark_changed(self, subject: str, now: float) -> None:
        self._changed.setdefault(subject, now)

    @property
    def has_work(self) -> bool:
        return bool(self._changed) and len(self._in_flight) < limits.UPDATES_IN_FLIGHT_MAX

    @property
    def pending_count(self) -> int:
        return len(self._changed) + sum(len(update.subjects) for update in self._in_flight)

    def has_trust_as_of(self, index: int) -> bool:
        """Whether the peer has stored our roots and revocations as of this catalog index."""
        is_under_way = any(TRUST in update.subjects for update in self._in_flight)
        return self._trust_index >= index and not is_under_way and TRUST not in self.refused

    def lag_s(self, now: float) -> float | None:
        """The age of the oldest change that the peer has not applied. None during the first sync."""
        times = [*self._changed.values(), *(update.since for update in self._in_flight)]
        return None if self._began in times else now - min(times, default=now)

    def next_update(self, state: State, clock: Callable[[], float]) -> tuple[pb.Update | None, Watches]:
        """Builds the next update, working for about SLICE_S at most, and marks it as in flight.
        Returns the update (None if nothing differs), and the watch keys of the items that it examined."""
        update = pb.Update()
        now = clock()
        watches = self._refresh_names(state, now)
        sent: dict[str, float] = {}
        acl_since = self._changed.pop(ACL, None)
        if self.roles and acl_since is not None:
            update.acl.update(self.roles.next_batch(state, lambda: clock() - now < limits.SLICE_S))
            watches[ACL] = (WATCH_ACL,)
            if update.acl:
                sent[ACL] = acl_since
        size = 0
        while self._changed and size < limits.UPDATE_BYTES and len(sent) < limits.UPDATE_NAMES_MAX:
            # Trust and gateways go first, so that a revocation never waits behind services.
            subject = next(
                (urgent for urgent in (TRUST, GATEWAYS) if urgent in self._changed), next(iter(self._changed))
            )
            since = self._changed.pop(subject)
            body, watches[subject] = self._export(state, subject)
            if self._add_if_changed(update, subject, body):
                sent[subject] = since
                size += len(body or b"")
            if clock() - now >= limits.SLICE_S:
                break
        if self.roles and self.roles.has_work and acl_since is not None:
            self.mark_changed(ACL, acl_since)
        if sent:
            self._in_flight.append(_InFlight(min(sent.values()), tuple(sent), tuple(update.acl)))
        return update if sent else None, watches

    def acknowledge(self, ack: pb.Ack) -> None:
        """Applies the peer's Ack to the oldest update in flight. Raises PeeringRefused if there is none."""
        if not self._in_flight:
            raise PeeringRefused("an acknowledgement came without an update")
        update = self._in_flight.popleft()
        for subject in (ACL + key for key in update.acl_keys):
            self.refused.pop(subject, None)
            if subject in ack.refused and len(self.refused) < limits.REFUSALS_KEPT_MAX:
                self.refused[subject] = sanitise_text(ack.refused[subject])
        for subject in update.subjects:
            if subject == ACL and self.roles:
                self.roles.acknowledge()
            elif subject in ack.refused and (subject in self._names or subject in (TRUST, GATEWAYS)):
                self.refused[subject] = sanitise_text(ack.refused[subject])
                self._peer_digests[subject] = b""  # so that a retry sends it again
            else:
                self.refused.pop(subject, None)

    def subjects_to_retry(self) -> list[str]:
        """The refused subjects. A role or token is sent again only when it changes, or on a new stream."""
        return [subject for subject in self.refused if not subject.startswith(ACL)]

    def _refresh_names(self, state: State, now: float) -> Watches:
        """Refreshes the list of exported services, and queues those that were added or removed. Checks the
        catalog's index instead of waiting for a watch, so that a withdrawn service is never sent."""
        old = self._listed
        if old and NAMES not in self._changed and state.read(None, *old.keys).index == old.index:
            return {}
        since = self._changed.pop(NAMES, now)
        self._listed = exported_names(state, self._peer)
        names = set(self._listed.rows)
        if differing := sorted(self._names - names) + sorted(names - self._names):
            self._changed = dict.fromkeys(differing, since) | self._changed
        self._names = names
        return {NAMES: self._listed.keys}

    def _export(self, state: State, subject: str) -> tuple[bytes | None, tuple[WatchKey, ...]]:
        if subject == TRUST:
            trust = export_trust(state)
            self._trust_index = state.index
            return trust.rows.SerializeToString(deterministic=True), trust.keys
        if subject == GATEWAYS:
            gateways = export_gateways(state)
            return gateways.rows.SerializeToString(deterministic=True), gateways.keys
        if subject not in self._names:
            return None, ()
        service = export_service(state, self._peer, subject)
        if service.rows.ByteSize() > limits.SERVICE_BYTES_MAX:
            # With long tags the peer would refuse the service, and keep calling its outdated instances.
            strip_long_tags(service.rows)
        return service.rows.SerializeToString(deterministic=True), service.keys

    def _add_if_changed(self, update: pb.Update, subject: str, body: bytes | None) -> bool:
        if body is None:
            self.refused.pop(subject, None)
            if self._peer_digests.pop(subject, None) is None:
                return False
            update.removed.append(subject)
            return True
        if self._peer_digests.get(subject) == (body_digest := digest(body)):
            return False
        self._peer_digests[subject] = body_digest
        if subject == TRUST:
            update.trust = body
        elif subject == GATEWAYS:
            update.gateways = body
        else:  # an oversized service is sent empty; the peer refuses it, so both sides report it
            update.services[subject] = body if len(body) <= limits.SERVICE_BYTES_MAX else b""
        return True
