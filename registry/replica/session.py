"""One end of the protocol between servers. Sans-IO.

The caller sends Opening, and gets Opened or Closing. Raft messages and calls then go one way, and answers the
other. Either side may close. A message that `ALLOWED_KINDS` does not list ends the connection.
"""

from enum import Enum, auto

from google.protobuf.message import DecodeError

from weft.pb.raft.v1 import raft_pb2 as pb

from . import limits
from .errors import PeerRefused
from .lanes import Inbox, Kind, Lane, Outbox

PeerMessage = pb.Opening | pb.Opened | pb.Closing | pb.Message | pb.Call | pb.Answer

_TYPES: dict[int, type[PeerMessage]] = {
    Kind.OPENING: pb.Opening,
    Kind.OPENED: pb.Opened,
    Kind.CLOSING: pb.Closing,
    Kind.MESSAGE: pb.Message,
    Kind.CALL: pb.Call,
    Kind.ANSWER: pb.Answer,
}


class Phase(Enum):
    CALLED = auto()  # we accepted the connection, and wait for the peer's Opening
    CALLING = auto()  # we connected, and wait for the answer to our Opening
    SERVING = auto()
    SENDING = auto()


ALLOWED_KINDS: dict[Phase, frozenset[int]] = {
    Phase.CALLED: frozenset({Kind.OPENING}),
    Phase.CALLING: frozenset({Kind.OPENED, Kind.CLOSING}),
    Phase.SERVING: frozenset({Kind.MESSAGE, Kind.CALL, Kind.CLOSING}),
    Phase.SENDING: frozenset({Kind.ANSWER, Kind.CLOSING}),
}

_LANE_OF_MESSAGE = {"append": Lane.WORK, "install_snapshot": Lane.BULK}


class Session:
    def __init__(self, phase: Phase) -> None:
        self.phase = phase
        self.outbox = Outbox()
        self._inbox = Inbox(limits.OPENING_BYTES_MAX)

    def receive(self, data: bytes) -> list[PeerMessage]:
        """Returns the messages that these bytes complete. Raises PeerRefused on a protocol violation."""
        messages: list[PeerMessage] = []
        for kind, body in self._inbox.receive(data):
            if kind not in ALLOWED_KINDS[self.phase]:
                raise PeerRefused(
                    f"unexpected {Kind(kind).name.lower()} message; run the same version on every server"
                )
            try:
                messages.append(_TYPES[kind].FromString(body))
            except DecodeError as error:
                raise PeerRefused(f"failed to decode a message ({error}); run the same version") from None
            if self.phase is Phase.CALLING:
                self._set_phase(Phase.SENDING)
        return messages

    # The called side

    def accept(self, opened: pb.Opened) -> None:
        self._set_phase(Phase.SERVING)
        self.outbox.put(Lane.BEAT, Kind.OPENED, opened.SerializeToString())

    def send_answer(self, answer: pb.Answer) -> None:
        self.outbox.put(Lane.WORK, Kind.ANSWER, answer.SerializeToString())

    # The calling side

    def open(self, opening: pb.Opening) -> None:
        self.outbox.put(Lane.BEAT, Kind.OPENING, opening.SerializeToString())

    def send(self, message: pb.Message) -> bool:
        """Queues a Raft message. If the outbox is full, drops the message and returns False."""
        outbox = self.outbox
        if outbox.waiting >= limits.LINK_MESSAGES_MAX or outbox.waiting_bytes >= limits.LINK_BYTES_MAX:
            return False
        lane = _LANE_OF_MESSAGE.get(message.WhichOneof("body") or "", Lane.BEAT)
        outbox.put(lane, Kind.MESSAGE, message.SerializeToString())
        return True

    def call(self, call: pb.Call) -> bool:
        """Queues a call. If the outbox is full, drops the call and returns False."""
        if self.outbox.waiting_bytes >= limits.LINK_BYTES_MAX:
            return False
        self.outbox.put(Lane.WORK, Kind.CALL, call.SerializeToString())
        return True

    def drop_unsent_calls(self) -> int:
        """Drops the calls of which no byte was sent yet, and returns how many. They are always the newest."""
        return self.outbox.drop_unsent(Lane.WORK, Kind.CALL)

    # Either side

    def close(self, reason: str) -> None:
        self.outbox.clear()
        closing = pb.Closing(reason=reason[: limits.REASON_CHARS_MAX])
        self.outbox.put(Lane.BEAT, Kind.CLOSING, closing.SerializeToString())

    def _set_phase(self, phase: Phase) -> None:
        self.phase = phase
        self._inbox.size_max = limits.PEER_MESSAGE_BYTES_MAX
