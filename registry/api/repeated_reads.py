"""Reads that came before, byte for byte, skip aiohttp's request, task and response objects.

Only the parsing and the checks of the request's text are remembered. Each repeat passes the consistency gate,
resolves its token and reads the current state. A refusal goes the ordinary way, which also audits it.
Plain reads that come on an agent's link join the same batches.
"""

from collections.abc import Callable, Hashable, Mapping
from email.utils import formatdate
from functools import lru_cache, partial
from http.client import responses

from aiohttp import web
from aiohttp.http import SERVER_SOFTWARE, HttpVersion11, RawRequestMessage

from weft.kernel.aio import Tasks

from .http import blocking
from .http.handling import Parts
from .http.query import Consistency
from .http.reads import ParsedRead, Reads, Turn
from .http.respond import Reply, compressed, headers_of, refuse

REQUESTS_MAX = 4096  # then all are forgotten
REQUEST_BYTES_MAX = 1024  # of the target and the headers
BATCH_MAX = 64  # reads behind one gate: they are answered in one turn of the loop

Done = Callable[[bytes | None], None]
"""Takes the whole response. None: the request must go the ordinary way."""

Replied = Callable[[Reply | None, Turn], None]
"""The same, before the reply is encoded."""

_Waiting = tuple[ParsedRead, Replied]


class RepeatedReads:
    """Of one server. Reads that arrive together share one read index and one `Turn`."""

    def __init__(self, parts: Parts, reads: Reads) -> None:
        self._parts = parts
        self._reads = reads
        self._known: dict[Hashable, ParsedRead] = {}
        self._batches: dict[Consistency, list[_Waiting]] = {}
        self._tasks = Tasks()

    async def close(self) -> None:
        await self._tasks.close()

    def takes(self, asked: ParsedRead) -> bool:
        """Whether the read needs no more than `read` does."""
        parts, route, options = self._parts, asked.route, asked.options
        if options.after_index or options.max_stale_s is not None or asked.query.peer():
            return False
        if route.method != "GET" or route.at_leader or route.is_audited:
            return False
        return parts.is_server and not parts.limits.has_rates

    def remember(self, request: web.BaseRequest, asked: ParsedRead) -> None:
        """Takes a request that has passed every check of its text."""
        if not self.takes(asked) or request.body_exists:
            return
        target, headers = request.raw_path, request.raw_headers
        if len(target) + sum(len(name) + len(value) for name, value in headers) <= REQUEST_BYTES_MAX:
            if len(self._known) >= REQUESTS_MAX:
                self._known.clear()
            self._known[target, headers, request.secure, self._parts.tokens.of("default")] = asked

    def answer(self, message: RawRequestMessage, is_tls: bool, done: Done) -> None:
        """Calls `done` once, now or later."""
        key = message.path, message.raw_headers, is_tls, self._parts.tokens.of("default")
        asked = self._known.get(key) if message.method == "GET" else None
        if asked is None or message.version != HttpVersion11 or message.should_close or message.upgrade:
            done(None)
        else:
            self.read(asked, partial(self._respond, message, done))

    def read(self, asked: ParsedRead, replied: Replied) -> None:
        """Calls `replied` once, later."""
        consistency = asked.options.consistency
        batch = self._batches.get(consistency)
        if batch is None or len(batch) >= BATCH_MAX:
            batch = self._batches[consistency] = []
            self._tasks.spawn(self._answer_batch(consistency, batch), "repeated reads")
        batch.append((asked, replied))

    async def _answer_batch(self, consistency: Consistency, batch: list[_Waiting]) -> None:
        self._batches.pop(consistency, None)  # a read index covers only the reads that came before it
        try:
            await blocking.gate(self._parts.log, consistency)
        except Exception as error:
            refusal, turn = refuse(error), Turn(self._parts)
            for _, replied in batch:
                replied(refusal, turn)
        else:
            turn = Turn(self._parts)
            for asked, replied in batch:
                replied(self._reply(asked, turn), turn)

    def _reply(self, asked: ParsedRead, turn: Turn) -> Reply | None:
        try:
            return self._reads.read_now(asked, turn)
        except Exception:  # the ordinary way meets it again, and reports it
            return None

    def _respond(self, message: RawRequestMessage, done: Done, reply: Reply | None, turn: Turn) -> None:
        reply = reply and compressed(reply, message.headers.get("Accept-Encoding", ""))
        done(None if reply is None or reply.stream else self._encode(reply, turn))

    def _encode(self, reply: Reply, turn: Turn) -> bytes | None:
        return http_response(reply.status, headers_of(reply, turn.default_policy), reply.body, turn.now_s)


def http_response(status: int, headers: Mapping[str, str], body: bytes, now_s: int) -> bytes | None:
    """None if a header needs aiohttp's checks."""
    lines = [f"{name}: {value}" for name, value in headers.items()]
    if not "".join(lines).isprintable():
        return None
    lines.append(f"Content-Length: {len(body)}\r\n\r\n")
    return (_opening(status, now_s) + "\r\n".join(lines)).encode() + body


@lru_cache(4)
def _opening(status: int, now_s: int) -> str:
    date = formatdate(now_s, usegmt=True)
    return f"HTTP/1.1 {status} {responses.get(status, '')}\r\nDate: {date}\r\nServer: {SERVER_SOFTWARE}\r\n"
