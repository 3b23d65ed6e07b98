"""The frames of the link between an agent and a server, and the queue through which both ends send them.

The link is a WebSocket. Each message is a MessagePack list of frames. docs/design/agent-link.md has the
rules.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Annotated

from msgspec import Meta, Raw, Struct, msgpack

PATH = "/v1/internal/link"
PROTOCOL = "weft-link.1"  # a new kind of frame needs a new name here

REQUEST_BYTES_MAX = 1024 * 1024  # of one encoded request; the API takes bodies of half this size
PART_BYTES = 64 * 1024  # other answers wait for one part at most
WINDOW_BYTES = 256 * 1024  # of one answer, sent and not yet taken by its client
MESSAGE_BYTES_MAX = REQUEST_BYTES_MAX + 2 * PART_BYTES
MESSAGE_FRAMES_MAX = 256  # they are handled in one turn of the event loop
QUEUE_BYTES = 1024 * 1024  # above it, a server waits for the agent to read


class Frame(Struct, array_like=True, gc=False):
    """Frames with an `id` belong to the request to which the agent gave that number."""


class Ask(Frame, tag=1):
    id: int
    method: str
    target: str
    headers: list[tuple[str, str]]
    body: bytes

    def __repr__(self) -> str:
        return f"Ask({self.id})"  # never the token


class Cancel(Frame, tag=2):
    """Nobody waits for the answer, or for its rest."""

    id: int


class Credit(Frame, tag=3):
    """The client has taken `size` bytes of the answer."""

    id: int
    size: Annotated[int, Meta(gt=0, le=WINDOW_BYTES)]


class Ping(Frame, tag=4):
    """Asks for a `Pong`."""


class Answer(Frame, tag=5):
    """Unless it `is_whole`, the body is empty and parts follow."""

    id: int
    status: int
    headers: dict[str, str]
    body: bytes
    is_whole: bool


class Part(Frame, tag=6):
    """An empty one ends the answer."""

    id: int
    data: bytes


class Broken(Frame, tag=7):
    """The answer ends before it is whole."""

    id: int


class Declined(Frame, tag=8):
    """The server did not begin the request, so another server may take it."""

    id: int


class Pong(Frame, tag=9):
    """Also the server's first frame. `last_contact_s` is the time since it heard the leader."""

    last_contact_s: float
    trust_domain: str


class Leaving(Frame, tag=10):
    """The server stops. It finishes what it has begun, and declines the rest."""


_BOUND = Meta(max_length=MESSAGE_FRAMES_MAX)
FROM_AGENT = msgpack.Decoder(Annotated[list[Ask | Cancel | Credit | Ping], _BOUND])
FROM_SERVER = msgpack.Decoder(Annotated[list[Answer | Part | Broken | Declined | Pong | Leaving], _BOUND])
encode = msgpack.Encoder(enc_hook=lambda name: "".join(name)).encode  # names of headers are a subclass of str


class Outbox:
    """The frames of one turn of the event loop leave as one message. `run` has to run."""

    def __init__(self) -> None:
        self._frames: deque[bytes] = deque()
        self._size = 0
        self._filled = asyncio.Event()
        self._has_room = asyncio.Event()

    def put(self, encoded: bytes) -> None:
        self._frames.append(encoded)
        self._size += len(encoded)
        self._filled.set()

    @property
    def is_full(self) -> bool:
        return self._size > QUEUE_BYTES

    async def room(self) -> None:
        while self.is_full:
            self._has_room.clear()
            await self._has_room.wait()

    async def run(self, send: Callable[[bytes], Awaitable[None]]) -> None:
        """Returns when the connection has ended."""
        while True:
            await self._filled.wait()
            try:
                while self._frames:
                    await send(self._message())
            except OSError:
                return
            self._filled.clear()

    def _message(self) -> bytes:
        taken: list[Raw] = []
        size = 0
        while self._frames and size < PART_BYTES and len(taken) < MESSAGE_FRAMES_MAX:
            frame = self._frames.popleft()
            taken.append(Raw(frame))
            size += len(frame)
        self._size -= size
        if not self.is_full:
            self._has_room.set()
        return encode(taken)
