"""Compiles an HttpMatch into a Matcher. Sans-IO.

A Matcher reads only the method and the parts that its `reads` lists (see `h2.placement`).
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple
from urllib.parse import unquote

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.matches import Test, TextKind, text_test
from weft.proxy_rules.paths import encode_path

from ..config.traffic import HeaderMatch, HttpMatch, QueryMatch
from ..h2.block import Extra, Head
from ..h2.placement import WHOLE_PATH, path_prefix_key
from .multi_value import NOT, OnAmbiguity, header_matches, header_values, parameter_matches
from .paths import slash_variants

# --- from the wire -----------------------------------------------------------------------------------


def parse_match(match: mesh_pb2.HttpMatch) -> HttpMatch:
    kind = match.WhichOneof("path")
    is_grpc = bool(match.grpc_service or match.grpc_method)
    return HttpMatch(
        path_kind=TextKind(kind.removeprefix("path_")) if kind else None,
        path=match.path_regex or encode_path(match.path_exact or match.path_prefix),
        case_insensitive=match.case_insensitive,
        headers=tuple(
            HeaderMatch(header.name, *_parse_term(header), header.invert, header.ignore_case)
            for header in match.headers
        ),
        query=tuple(QueryMatch(parameter.name, *_parse_term(parameter)) for parameter in match.query),
        methods=tuple(match.methods),
        grpc_service=match.grpc_service if is_grpc else None,
        grpc_method=match.grpc_method if is_grpc else None,
        sources=tuple(match.sources),
    )


def match_of(
    rule: mesh_pb2.Route | mesh_pb2.Fault | mesh_pb2.RateLimit | mesh_pb2.Permission,
) -> HttpMatch | None:
    """Returns None for a rule that takes every request."""
    return parse_match(rule.match) if rule.HasField("match") else None


def names_grpc_call(match: HttpMatch) -> bool:
    return match.grpc_service is not None or match.grpc_method is not None


def _parse_term(message: mesh_pb2.HeaderMatch | mesh_pb2.QueryMatch) -> tuple[TextKind, str]:
    kind = TextKind(message.WhichOneof("kind"))
    return kind, "" if kind is TextKind.PRESENT else getattr(message, kind.value)


def redact_values(match: HttpMatch | None, placeholder: str) -> HttpMatch | None:
    """Redacts header and query values, which may be passwords, for the unauthenticated admin port."""
    return match and replace(
        match,
        headers=tuple(replace(header, text=header.text and placeholder) for header in match.headers),
        query=tuple(replace(parameter, text=parameter.text and placeholder) for parameter in match.query),
    )


# --- compiled ----------------------------------------------------------------------------------------


class Term(NamedTuple):
    """One condition of an HttpMatch, with a description such as "path begins with /v2"."""

    label: str
    holds: Callable[[Head, str], bool]  # takes the head and the calling service


class Matcher:
    """Tests requests against one HttpMatch.
    `reads` lists the parts of a request that the result depends on. `conditions` is the match in words.
    `on_ambiguity` decides how a header or query parameter with several values is matched."""

    __slots__ = ("_headers", "_terms", "conditions", "reads", "varies")

    def __init__(self, match: HttpMatch | None, on_ambiguity: OnAmbiguity = OnAmbiguity.JOINED) -> None:
        match = match or HttpMatch()
        self._terms = tuple(_compile_terms(match, on_ambiguity))
        self.conditions = tuple(term.label for term in self._terms)
        self._headers = frozenset(header.name.encode() for header in match.headers)
        self.reads = self._headers.union(_path_inputs(match))
        self.varies = bool(self._headers) or WHOLE_PATH in self.reads  # among the requests of one head

    def matches(self, head: Head, source: str = "") -> bool:
        """Whether the request meets all conditions. `source` is the calling service, if authenticated."""
        for term in self._terms:  # noqa: SIM110 - twice as fast as `all`, and it may run for each request
            if not term.holds(head, source):
                return False
        return True

    def matches_with_extra(self, head: Head, extra: Extra) -> bool:
        fields = extra.get_fields(self._headers) if self._headers else ()
        return self.matches(head.copy_with(fields, extra.path))

    def first_mismatch(self, head: Head, source: str = "") -> str:
        """Describes the first condition that the request fails. Returns "" for a match."""
        return next((term.label for term in self._terms if not term.holds(head, source)), "")


def _path_inputs(match: HttpMatch) -> Iterator[bytes]:
    is_literal = match.path_kind in (TextKind.EXACT, TextKind.PREFIX)
    if match.query or names_grpc_call(match) or (match.path_kind and not is_literal):
        yield WHOLE_PATH
    if is_literal:
        for path in (match.path, unquote(match.path)):
            yield path_prefix_key(path[:-1] if match.path_kind is TextKind.PREFIX else path)


def _compile_terms(match: HttpMatch, on_ambiguity: OnAmbiguity) -> Iterator[Term]:
    if match.sources:
        sources = frozenset(match.sources)
        yield Term(f"caller is {_join_with_or(match.sources)}", lambda head, source: source in sources)
    if match.methods:
        methods = _join_with_or(sorted(match.methods))
        yield Term(f"method is {methods}", _method_test(match.methods, on_ambiguity))
    if (path := _path_test(match, on_ambiguity)) is not None:
        label, test = path
        if on_ambiguity is OnAmbiguity.HOLDS:
            test = _test_path_variants(test)
        yield Term(label, lambda head, _: test(head.path.partition(b"?")[0].decode("latin-1")))
    for header in match.headers:
        yield _compile_header_match(header, on_ambiguity)
    for query in match.query:
        yield _compile_query_match(query, on_ambiguity)


def _method_test(names: Iterable[str], on_ambiguity: OnAmbiguity) -> Callable[[Head, str], bool]:
    methods = frozenset(name.upper().encode() for name in names)
    if on_ambiguity is OnAmbiguity.HOLDS:  # methods are case-sensitive, but some applications ignore that
        return lambda head, _: head.method.upper() in methods
    return lambda head, _: head.method in methods


def _compile_header_match(header: HeaderMatch, on_ambiguity: OnAmbiguity) -> Term:
    """Builds a header condition. A missing header satisfies only "not present", as in Envoy and Consul."""
    name = header.name.encode()
    kind = header.kind
    invert = header.invert
    if invert:
        on_ambiguity = NOT[on_ambiguity]
    any_case = header.ignore_case or (name == b"host" and on_ambiguity is OnAmbiguity.HOLDS)
    test = text_test(kind, header.text, any_case)

    def holds(head: Head, _: str) -> bool:
        values = header_values(head, name)
        if kind is TextKind.PRESENT:
            return bool(values) is not invert
        return bool(values) and header_matches(name, kind, test, values, on_ambiguity) is not invert

    label = f"header {header.name} {_describe(kind, header.text, header.ignore_case)}"
    if invert:
        label = (
            f"not ({label})"
            if kind is TextKind.PRESENT
            else f"header {header.name} is there, and not ({label})"
        )
    return Term(label, holds)


def _compile_query_match(parameter: QueryMatch, on_ambiguity: OnAmbiguity) -> Term:
    test = text_test(parameter.kind, parameter.text, ignore_case=False)
    label = f"query parameter {parameter.name} {_describe(parameter.kind, parameter.text)}"
    return Term(label, lambda head, _: parameter_matches(parameter.name, test, head, on_ambiguity))


_VERBS = {
    TextKind.PRESENT: "is there",
    TextKind.EXACT: "is",
    TextKind.PREFIX: "begins with",
    TextKind.SUFFIX: "ends with",
    TextKind.CONTAINS: "contains",
    TextKind.REGEX: "matches",
}


def _describe(kind: TextKind, text: str, ignore_case: bool = False) -> str:
    return f"{_VERBS[kind]} {text}".rstrip() + (" (in any case)" if ignore_case else "")


def _join_with_or(names: Iterable[str]) -> str:
    return " or ".join(names)


def first_match(matchers: Sequence[Matcher], head: Head) -> int:
    """Returns the position of the first matcher that takes the request, or else `len(matchers)`."""
    for at, matcher in enumerate(matchers):
        if matcher.matches(head):
            return at
    return len(matchers)


def matcher_inputs(matchers: Iterable[Matcher]) -> frozenset[bytes]:
    return frozenset().union(*(matcher.reads for matcher in matchers))


def _path_test(match: HttpMatch, on_ambiguity: OnAmbiguity) -> tuple[str, Test] | None:
    if names_grpc_call(match):
        service = match.grpc_service
        method = match.grpc_method
        return f"gRPC call is {service or '*'}/{method or '*'}", _grpc_test(service, method)
    if match.path_kind is None:
        return None
    kind = match.path_kind
    text = match.path
    any_case = match.case_insensitive
    label = f"path {_describe(kind, text, any_case)}"
    test = text_test(kind, text, any_case)
    if on_ambiguity is not OnAmbiguity.HOLDS:
        return label, test
    # Also test the unescaped path, because an application reads `/a%3Ab` as `/a:b`.
    decoded = test if kind is TextKind.REGEX else text_test(kind, unquote(text), any_case)
    return label, lambda path: test(path) or (("%" in path or "%" in text) and decoded(unquote(path)))


def _test_path_variants(test: Test) -> Test:
    return lambda path: any(map(test, slash_variants(path) or (path,)))


def _grpc_test(service: str | None, method: str | None) -> Test:
    def test(path: str) -> bool:
        first, slash, rest = path[1:].rpartition("/")
        return bool(slash) and (not service or first == service) and (not method or rest == method)

    return test
