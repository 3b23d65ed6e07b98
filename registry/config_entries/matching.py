"""Types that several config entries share: request matches, hash policies, header edits, JWT requirements."""

from collections.abc import Mapping
from dataclasses import dataclass

from . import checks
from .fields import (
    duration,
    flag,
    integer,
    nested,
    objects,
    optional_flag,
    pattern,
    text,
    text_map,
    texts,
)
from .peer_name import check_peer_name
from .schema import refuse_unless

YEAR_MS = 365 * 24 * 60 * 60 * 1000


def _check_caller_name(value: str, path: str) -> None:
    name, at, peer = value.partition("@")
    checks.service_name(name, path)
    if at:
        check_peer_name(peer, path)


@dataclass(frozen=True, slots=True, kw_only=True)
class HeaderMatch:
    name: str = text("Name", "Header.", check=checks.header_name)
    present: bool = flag("Present", "The header is present, with any value.")
    exact: str = text("Exact", "The value equals this text.", check=checks.header_value)
    prefix: str = text("Prefix", "The value begins with this text.", check=checks.header_value)
    suffix: str = text("Suffix", "The value ends with this text.", check=checks.header_value)
    contains: str = text("Contains", "The value contains this text.", check=checks.header_value)
    regex: str = pattern("Regex", "The whole value matches this pattern.")
    invert: bool = flag(
        "Invert",
        "Matches if the header is present and the condition is false. With Present, matches if the header "
        "is missing.",
    )
    ignore_case: bool = flag(
        "IgnoreCase", "Ignores the value's case. Not allowed with Present or Regex; use `(?i)` in a Regex."
    )

    def validate(self, path: str) -> None:
        conditions = (self.present, self.exact, self.prefix, self.suffix, self.contains, self.regex)
        refuse_unless(self.name, path, "Name", "is missing")
        refuse_unless(
            sum(map(bool, conditions)) == 1,
            path,
            "",
            "give one of Present, Exact, Prefix, Suffix, Contains, Regex",
        )
        refuse_unless(
            not self.ignore_case or not (self.present or self.regex),
            path,
            "IgnoreCase",
            "cannot be combined with Present or Regex",
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryMatch:
    name: str = text("Name", "Query parameter.")
    present: bool = flag("Present", "The parameter is present, with any value.")
    exact: str = text("Exact", "The value equals this text.")
    regex: str = pattern("Regex", "The whole value matches this pattern.")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        conditions = (self.present, self.exact, self.regex)
        refuse_unless(sum(map(bool, conditions)) == 1, path, "", "give one of Present, Exact, Regex")


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpRules:
    """A request must meet every given condition."""

    path_exact: str = text("PathExact", "The path equals this text.", check=checks.http_path)
    path_prefix: str = text("PathPrefix", "The path begins with this text.", check=checks.http_path)
    path_regex: str = pattern("PathRegex", "The whole path matches this pattern.")
    case_insensitive: bool = flag("CaseInsensitive", "PathExact and PathPrefix ignore case.")
    headers: tuple[HeaderMatch, ...] = objects(
        "Header", HeaderMatch, "Header conditions. All must match.", maximum=32
    )
    query: tuple[QueryMatch, ...] = objects(
        "QueryParam", QueryMatch, "Query conditions. All must match.", maximum=32
    )
    methods: tuple[str, ...] = texts("Methods", "HTTP methods. One must match.", check=checks.http_method)

    def validate(self, path: str) -> None:
        conditions = (self.path_exact, self.path_prefix, self.path_regex)
        refuse_unless(
            sum(map(bool, conditions)) <= 1, path, "", "give at most one of PathExact, PathPrefix, PathRegex"
        )
        refuse_unless(
            not self.case_insensitive or self.path_exact or self.path_prefix,
            path, "CaseInsensitive", "needs PathExact or PathPrefix; in a PathRegex write (?i)",
        )  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class GrpcRules:
    """Matches a gRPC call by the service and method in its path."""

    service: str = text("Service", "The full service name, such as `shop.Orders`.", check=checks.grpc_name)
    method: str = text(
        "Method", "The method name. Without Service, it matches in any service.", check=checks.grpc_name
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.service or self.method, path, "", "give Service, Method or both")


@dataclass(frozen=True, slots=True, kw_only=True)
class Match:
    http: HttpRules | None = nested("HTTP", HttpRules, "Conditions on path, headers, query and method.")
    grpc: GrpcRules | None = nested("GRPC", GrpcRules, "A gRPC service or method, instead of a path.")

    def validate(self, path: str) -> None:
        http = self.http
        has_path = http and (http.path_exact or http.path_prefix or http.path_regex)
        refuse_unless(not (self.grpc and has_path), path, "GRPC", "cannot be combined with an HTTP path")


@dataclass(frozen=True, slots=True, kw_only=True)
class InboundMatch(Match):
    """A Match that can also select by the authenticated caller."""

    sources: tuple[str, ...] = texts(
        "Sources", "Calling services, as `web` or `web@east`; any by default.", check=_check_caller_name
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class HeaderEdits:
    """`Remove` comes first, then `Set`, then `Add`."""

    add: Mapping[str, str] = text_map("Add", "Headers to append.", check=checks.header_edit)
    set: Mapping[str, str] = text_map("Set", "Headers to replace.", check=checks.header_edit)
    remove: tuple[str, ...] = texts("Remove", "Headers to drop.", check=checks.editable_header)


@dataclass(frozen=True, slots=True, kw_only=True)
class CookieConfig:
    session: bool = flag("Session", "The cookie expires with the browser session.")
    ttl_ms: int = duration(
        "TTL", "The cookie's lifetime. The sidecar creates the cookie if a request has none.", YEAR_MS
    )
    path: str = text("Path", "The cookie's path.", check=checks.http_path)

    def validate(self, path: str) -> None:
        refuse_unless(not (self.session and self.ttl_ms), path, "TTL", "cannot be combined with Session")


HASHED = ("header", "cookie", "query_parameter")


@dataclass(frozen=True, slots=True, kw_only=True)
class HashPolicy:
    """Selects the part of a request that the sidecar hashes."""

    field: str = text("Field", "The source of the value.", choices=HASHED)
    field_value: str = text("FieldValue", "Name of the header, cookie or parameter.")
    cookie: CookieConfig | None = nested(
        "CookieConfig", CookieConfig, "Settings for a cookie that the sidecar creates."
    )
    source_ip: bool = flag("SourceIP", "Hashes the caller's address. Not allowed with Field.")
    terminal: bool = flag("Terminal", "Skips later policies if this one finds a value.")

    def validate(self, path: str) -> None:
        refuse_unless(bool(self.field) != self.source_ip, path, "", "give either Field or SourceIP")
        refuse_unless(bool(self.field) == bool(self.field_value), path, "FieldValue", "set it with Field")
        refuse_unless(not self.cookie or self.field == "cookie", path, "CookieConfig", "needs Field cookie")
        if self.field in ("header", "cookie"):
            checks.header_name(self.field_value, f"{path}.FieldValue")


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    path: tuple[str, ...] = texts("Path", "Path to the claim, from the payload's root.", maximum=8)
    value: str = text("Value", "The claim must equal this text. A list claim must contain it.")
    word: str = text(
        "Word", "One of the claim's space-separated words, as in `scope`. A list claim must contain it."
    )
    boolean: bool | None = optional_flag("Boolean", "The claim must be this JSON boolean.")

    def validate(self, path: str) -> None:
        refuse_unless(self.path, path, "Path", "is missing")
        tests = bool(self.value) + bool(self.word) + (self.boolean is not None)
        refuse_unless(tests <= 1, path, "", "give only one of Value, Word and Boolean")
        is_word = self.word.isprintable() and " " not in self.word
        refuse_unless(is_word, path, "Word", "must be one word; add a claim for each further word")


@dataclass(frozen=True, slots=True, kw_only=True)
class JwtProviderRef:
    name: str = text("Name", "The name of a jwt-provider entry.", check=checks.service_name)
    claims: tuple[Claim, ...] = objects(
        "VerifyClaims", Claim, "Claim conditions. All must match.", maximum=16
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class JwtRequirement:
    """A request must carry a valid JWT from one of the providers."""

    providers: tuple[JwtProviderRef, ...] = objects(
        "Providers", JwtProviderRef, "The accepted providers.", maximum=16
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.providers, path, "Providers", "is missing")


PORT_MAX = 65_535


def port(name: str, doc: str) -> int:
    field: int = integer(name, doc, 0, PORT_MAX)
    return field
