"""Computes the incremental configuration updates ("deltas") for one proxy's stream. Sans-IO.

At most one delta is unacknowledged, and later changes are folded into the next. A refused delta is not sent
again until the configuration changes. Its intentions, roots and revocations follow in a delta of their own,
so that a bad resource cannot hold up a denial.
"""

from collections.abc import Mapping

from weft.kernel.errors import UsageError, WeftError
from weft.mesh_client import PROBLEMS_MAX
from weft.mesh_client.patches import PATCHED
from weft.pb.mesh.v1.mesh_pb2 import Ack, Resource

from .deltas import OutgoingDelta

ERROR_CHARS_MAX = 500  # a sidecar's error text is cut to this length
HELD_MAX = 100_000  # the most resources that a Hello may list; a proxy has about two per upstream
_TRUST = ("bundle/", "revocations")
# Name prefixes of the security resources that are resent on their own if a sidecar refuses a delta. If it
# refuses the first group too, the smaller second group is tried.
_URGENT = ((*_TRUST, "intentions", "jwt-provider/"), _TRUST)


class ProtocolViolation(UsageError):
    """Expected. The sidecar broke the order of Hello, Delta, Ack."""


class ProxyTooOld(WeftError):
    """Expected. The proxy would ignore rules, so it gets no configuration. It keeps the one that it has."""


class TooManyStreams(WeftError):
    """Expected. The server is full, or an instance has more streams than a hot restart needs."""


class Session:
    def __init__(self, versions: Mapping[str, str]) -> None:
        if len(versions) > HELD_MAX:
            raise ProtocolViolation(f"Hello.versions has more than {HELD_MAX} entries")
        self._acked_versions = dict(versions)
        self._target: dict[str, str] = {}
        # The versions that the sidecar refused: first the whole configuration, then each partial retry.
        self._refused: list[dict[str, str]] = []
        self._last: Mapping[str, Resource] = {}  # the resources of the last call, and their versions
        self._versions: dict[str, str] = {}
        self._called: int | None = None
        self._nonce = 0
        self._error = ""  # why the sidecar last refused a delta
        self.problems = ""  # the parts of its current configuration that the sidecar cannot obey
        self.awaiting_ack = False  # True until the sidecar acknowledges the last delta

    def next_delta(
        self, resources: Mapping[str, Resource], index: int, called: int | None = None
    ) -> OutgoingDelta | None:
        """Returns the delta that updates the sidecar to `resources`, or None if it is current or owes an Ack.
        The first delta is sent even if it is empty, to confirm the sidecar's cached snapshot."""
        if self.awaiting_ack:
            return None
        last = self._last
        versions = self._versions
        target = {
            name: versions[name] if resource is last.get(name) else resource.version
            for name, resource in resources.items()
        }
        self._last = resources
        self._versions = target
        if target == self._acked_versions and self._nonce and called == self._called:
            return None
        if target not in self._refused[:1]:
            self._refused = []
        elif not (target := self._security_only_versions(target)):
            return None
        changed = [name for name, version in target.items() if self._acked_versions.get(name) != version]
        lists = [name for name in changed if name.startswith(PATCHED) and name in last]
        bases = {name: last[name] for name in lists if versions[name] == self._acked_versions.get(name)}
        removed = sorted(self._acked_versions.keys() - target.keys())
        self._nonce += 1
        self._target = target
        self._called = called
        self.awaiting_ack = True
        return OutgoingDelta(
            self._nonce, index, tuple(resources[name] for name in changed), tuple(removed), bases, called
        )

    def _security_only_versions(self, target: dict[str, str]) -> dict[str, str]:
        """Returns the resource versions to try after a refusal, or {} if nothing is left to try. Only the
        security resources (`_URGENT`) get their new versions. The rest stay as the sidecar has them."""
        if not self._acked_versions:
            return {}
        for kinds in _URGENT:
            part = {
                name: version for name, version in self._acked_versions.items() if not name.startswith(kinds)
            }
            part |= {name: version for name, version in target.items() if name.startswith(kinds)}
            if part not in self._refused:
                return part if part != self._acked_versions else {}
        return {}

    def is_up_to_date(self, resources: Mapping[str, Resource]) -> bool:
        return {name: resource.version for name, resource in resources.items()} == self._acked_versions

    def on_ack(self, ack: Ack) -> str:
        """Processes the last delta's Ack. Returns the sidecar's problems, or "". Raises ProtocolViolation."""
        if not self.awaiting_ack or ack.nonce != self._nonce:
            raise ProtocolViolation(f"Ack.nonce {ack.nonce} does not match the last delta")
        self.awaiting_ack = False
        if ack.error:
            self._refused.append(self._target)
            self._error = ack.error[:ERROR_CHARS_MAX]
            return self._error
        self._acked_versions = self._target
        self.problems = "; ".join(problem[:ERROR_CHARS_MAX] for problem in ack.problems[: PROBLEMS_MAX + 1])
        return self._error if self._refused else self.problems

    @property
    def is_behind(self) -> bool:
        """Whether the sidecar has refused the newest configuration as a whole."""
        return bool(self._refused)
