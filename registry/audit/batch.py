"""A batch of events. It is encoded only once, however often the write is retried. Sans-IO."""

from dataclasses import dataclass, field
from typing import NamedTuple

from .chain import Head, encode_line
from .event import Event


class PendingEvent(NamedTuple):
    at_s: float  # Unix time
    event: Event


@dataclass(slots=True)
class Batch:
    """Events to write together. During the write, the event loop may read only `count` and `suppressed`."""

    events: list[PendingEvent] = field(default_factory=list)  # emptied once encoded
    suppressed: int = 0  # how many earlier events were not logged; the first line reports this
    lines: bytes = b""  # emptied once written
    head: Head = field(default_factory=Head)  # identifies the batch's last line
    count: int = field(init=False)

    def __post_init__(self) -> None:
        self.count = len(self.events)

    def encode(self, follows: Head) -> None:
        """Encodes the events as audit lines, chained to the line `follows`. A second call does nothing."""
        if not self.events:
            return
        head = follows
        lines = bytearray()
        for number, (at_s, event) in enumerate(self.events):
            line, head = encode_line(event, at_s, 0 if number else self.suppressed, head)
            lines += line
        self.lines = bytes(lines)
        self.head = head
        self.events = []
