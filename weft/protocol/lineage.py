"""Distinguishes a restored cluster from the old one, which has the same keys and trust domain. Sans-IO.

A restore into new servers, or a recovery, begins a new branch of the cluster's history. If the old servers
start again, two branches run. The one that was restored last is the one that the operator wants.
"""

from typing import NamedTuple, Protocol, Self

from ..kernel.timestamps import rfc3339_ms

METADATA_KEY = "weft-lineage"
"""The gRPC metadata key for `Lineage.to_text`. A server sends its own, a sidecar the newest it has seen."""

_MS_MAX = 253_402_300_799_000  # the end of the year 9999


class LineageFields(Protocol):
    @property
    def trust_domain(self) -> str: ...

    @property
    def branch(self) -> str: ...

    @property
    def restored_ms(self) -> int: ...


class Lineage(NamedTuple):
    """Identifies one incarnation of a cluster: the original, or the result of a restore or recovery.

    `branch` is the id of that restore or recovery, and "" in the original cluster. `restored_ms` is its time.
    """

    trust_domain: str = ""
    branch: str = ""
    restored_ms: int = 0

    @classmethod
    def of(cls, message: LineageFields) -> Self:
        restored_ms = min(max(message.restored_ms, 0), _MS_MAX)
        return cls(message.trust_domain, message.branch, restored_ms)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses the output of `to_text`. Any other text gives an empty value, which matches no cluster."""
        try:
            trust_domain, branch, restored_ms = text.split("/")
            return cls.of(cls(trust_domain, branch, int(restored_ms)))
        except ValueError:
            return cls()

    def to_text(self) -> str:
        return f"{self.trust_domain}/{self.branch}/{self.restored_ms}"

    def is_rival_of(self, other: Lineage) -> bool:
        """Whether the two are different incarnations of one cluster: same trust domain, other restore id."""
        return self.trust_domain == other.trust_domain and self.branch != other.branch

    def supersedes(self, other: Lineage) -> bool:
        """Whether this is a later restore or recovery of the same cluster as `other`."""
        return self.is_rival_of(other) and self.restored_ms > other.restored_ms

    def after_meeting(self, other: Lineage) -> Lineage:
        """Returns the value that a client remembers after a server has sent `other`.

        That is `other` if it was restored later or has another trust domain, and is not empty. Otherwise it
        is `self`.
        """
        is_newer = other.trust_domain != self.trust_domain or other.restored_ms > self.restored_ms
        return other if other.trust_domain and is_newer else self

    def describe_old_server(self, name: str) -> str:
        return (
            f"{name} is an old server: its cluster was restored or recovered elsewhere at "
            f"{rfc3339_ms(self.restored_ms)}; stop the old servers"
        )
