"""Turns an encoded query into an encoded answer, or into a question for the recursors. Sans-IO."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from dns.rcode import REFUSED

from ..acl.caller import Caller
from ..catalog.state import State
from ..identity.errors import TokenUnknown
from .answer import AnswerOptions, Catalog, QueryContext
from .completion import external_hosts
from .message import Query, Transport, parse_query, write
from .records import Question, Reply


@dataclass(frozen=True, slots=True)
class Forward:
    """A query that must be forwarded to a recursor.

    `partial_reply` is the catalog's answer, if only its targets' addresses are missing.
    """

    query: Query
    partial_reply: Reply | None = None


@dataclass(frozen=True, slots=True)
class Denial:
    """The refusal of a question whose token is unknown."""

    question: Question
    reason: str
    answer: bytes


class DnsResolver:
    """Answers DNS queries from a server's catalog.

    `caller` resolves the default token, and may raise TokenUnknown. `owner` resolves a prepared query's token
    by its accessor id. `wall` returns Unix time, and `random` a number in [0, 1). `node` is this server's.
    """

    def __init__(
        self,
        choices: AnswerOptions,
        view: Callable[[], State],
        caller: Callable[[State], Caller],
        owner: Callable[[State, str], Caller | None],
        wall: Callable[[], float],
        random: Callable[[], float],
        *,
        recursion: bool,
        node: str = "",
    ) -> None:
        self._catalog = Catalog(choices)
        self._view = view
        self._caller = caller
        self._owner = owner
        self._wall = wall
        self._random = random
        self._recursion = recursion
        self._node = node

    def resolve(
        self, wire: bytes, transport: Transport, caller: Caller | None = None, node: str = ""
    ) -> bytes | Forward | Denial | None:
        """Handles one DNS message. Returns the encoded response, a Forward, a Denial, or None to ignore the
        message. `caller` and `node` are set only for a query that an agent forwarded."""
        query = parse_query(wire, transport)
        if not isinstance(query, Query):
            return query
        try:
            reply = self._build_reply(query, caller, node or self._node)
        except TokenUnknown as error:
            answer = write(query, Reply(REFUSED, is_ours=False), recursion=self._recursion)
            return Denial(query.question, str(error), answer)
        if self._recursion and reply.is_ours and external_hosts(query.question, reply):
            return Forward(query, reply)
        if self._recursion and not reply.is_ours and query.wants_recursion:
            return Forward(query)
        return write(query, reply, recursion=self._recursion)

    def _build_reply(self, query: Query, caller: Caller | None, node: str) -> Reply:
        """Answers the query from the catalog, as `caller` or with the default token. Raises TokenUnknown."""
        state = self._view()
        context = QueryContext(
            state,
            caller or self._caller(state),
            query.question,
            self._wall(),
            self._random,
            query.answers_max,
            partial(self._owner, state),
            node,
        )
        return self._catalog.answer(context)
