"""Sans-IO. Tells a restored cluster from the old one, although both have the same keys and trust domain.

A restore into new servers, or a recovery, begins a new branch of the cluster's history. If the old servers
start again, two branches run. The one that was restored last is the one that the operator wants.
"""

from typing import NamedTuple, Protocol, Self

from .timestamps import rfc3339_ms

METADATA_KEY = "weft-lineage"
"""gRPC metadata. A server sends its own lineage, and a sidecar the newest that it has seen."""

_MS_MAX = 253_402_300_799_000  # the end of the year 9999


class LineageFields(Protocol):
    @property
    def trust_domain(self) -> str: ...

    @property
    def branch(self) -> str: ...

    @property
    def restored_ms(self) -> int: ...


class Lineage(NamedTuple):
    """`branch` is "" in the original cluster. `restored_ms` is the time of the last restore or recovery."""

    trust_domain: str = ""
    branch: str = ""
    restored_ms: int = 0

    @classmethod
    def of(cls, message: LineageFields, trust_domain: str = "") -> Self:
        """An older server sends no lineage. It is of the original branch of `trust_domain`."""
        restored_ms = min(max(message.restored_ms, 0), _MS_MAX)
        return cls(message.trust_domain or trust_domain, message.branch, restored_ms)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads `to_text`. Any other text gives the empty lineage, which is nobody's rival."""
        try:
            trust_domain, branch, restored_ms = text.split("/")
            return cls.of(cls(trust_domain, branch, int(restored_ms)))
        except ValueError:
            return cls()

    def to_text(self) -> str:
        return f"{self.trust_domain}/{self.branch}/{self.restored_ms}"

    def is_rival_of(self, other: "Lineage") -> bool:
        return self.trust_domain == other.trust_domain and self.branch != other.branch

    def supersedes(self, other: "Lineage") -> bool:
        return self.is_rival_of(other) and self.restored_ms > other.restored_ms

    def after_meeting(self, other: "Lineage") -> "Lineage":
        """Returns the lineage that a client of `self` keeps, once a server of `other` has answered it."""
        is_newer = other.trust_domain != self.trust_domain or other.restored_ms > self.restored_ms
        return other if other.trust_domain and is_newer else self

    def describe_old_server(self, name: str) -> str:
        return (
            f"{name} is an old server: its cluster was restored or recovered elsewhere at "
            f"{rfc3339_ms(self.restored_ms)}; stop the old servers"
        )
