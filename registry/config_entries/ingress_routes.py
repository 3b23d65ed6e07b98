"""http-route and tcp-route, which connect the listeners of an api-gateway to services."""

from dataclasses import dataclass, fields, replace
from typing import Annotated, ClassVar

from weft.formats.regex import InvalidPattern, compile_pattern
from weft.proxy_rules.routes import RETRY_ON

from . import checks
from .affects import LISTENERS
from .entry import Entry
from .errors import InvalidEntry
from .ext_authz import ExtAuthz, ext_authz
from .fields import (
    duration,
    flag,
    integer,
    integers,
    nested,
    objects,
    read_only,
    tenancy,
    text,
    texts,
    unsupported,
)
from .ingress_filters import METHODS, Cors, DirectResponse, RequestRedirect, check_exact_host
from .ingress_parts import API_GATEWAY, Backend, check_edits, check_host
from .matching import HeaderEdits, JwtRequirement
from .routing import RETRIES_MAX, ROUTES_MAX
from .schema import refuse_unless
from .service_intentions import jwt_provider_names

EXACT = "exact"
PREFIX = "prefix"
REGEX = "regex"
PRESENT = "present"
VALUE_CHARS_MAX = 1024
WEIGHT_MAX = 1_000_000  # as in the Gateway API
REQUEST_BYTES_MAX = 1 << 40


def _check_value(path: str, kind: str, value: str) -> None:
    refuse_unless(kind, path, "Match", "is missing")
    refuse_unless(value or kind == PRESENT, path, "Value", "is missing")
    if kind == REGEX:
        try:
            compile_pattern(value)
        except InvalidPattern as error:
            raise InvalidEntry(f"{path}.Value", str(error)) from None


@dataclass(frozen=True, slots=True, kw_only=True)
class Parent:
    kind: str = text("Kind", "The gateway's kind.", choices=(API_GATEWAY,))
    name: str = text("Name", "The gateway.", check=checks.service_name)
    section: str = text("SectionName", "One listener; by default all that fit.", check=checks.service_name)
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class PathCondition:
    match: str = text("Match", "The comparison.", choices=(EXACT, PREFIX, REGEX))
    value: str = text("Value", "The path, its beginning, or an RE2 pattern.", maximum=VALUE_CHARS_MAX)

    def validate(self, path: str) -> None:
        if self.match or self.value:  # Consul's Go client sends an empty object for no condition
            _check_value(path, self.match, self.value)
        if self.match in (EXACT, PREFIX):
            checks.http_path(self.value, f"{path}.Value")


@dataclass(frozen=True, slots=True, kw_only=True)
class HeaderCondition:
    match: str = text("Match", "The comparison.", choices=(EXACT, PREFIX, "suffix", PRESENT, REGEX))
    name: str = text("Name", "Header.", check=checks.header_name)
    value: str = text("Value", "Text or an RE2 pattern.", maximum=VALUE_CHARS_MAX, check=checks.header_value)
    invert: bool = flag("Invert", "Negates the condition, as in service-router.")

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        _check_value(path, self.match, self.value)


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryCondition:
    match: str = text("Match", "The comparison.", choices=(EXACT, PRESENT, REGEX))
    name: str = text("Name", "Query parameter.", maximum=64)
    value: str = text("Value", "Text or an RE2 pattern.", maximum=VALUE_CHARS_MAX)

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")
        _check_value(path, self.match, self.value)


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleMatch:
    """A request must meet every given condition."""

    path: PathCondition | None = nested("Path", PathCondition, "The prefix `/` by default.")
    method: str = text("Method", "The method; any by default.", choices=METHODS)
    headers: tuple[HeaderCondition, ...] = objects(
        "Headers", HeaderCondition, "Header conditions.", maximum=32
    )
    query: tuple[QueryCondition, ...] = objects("Query", QueryCondition, "Query conditions.", maximum=32)


@dataclass(frozen=True, slots=True, kw_only=True)
class UrlRewrite:
    path: str = text("Path", "Replaces the matched prefix or path.", check=checks.http_path)
    full_path: str = text(
        "ReplaceFullPath", "Replaces the whole path. The query stays.", check=checks.http_path
    )
    hostname: str = text("Hostname", "Replaces the `Host` header.", check=check_exact_host)

    def validate(self, path: str) -> None:
        refuse_unless(not (self.path and self.full_path), path, "", "give Path or ReplaceFullPath, not both")
        name, new = ("Path", self.path) if self.path else ("ReplaceFullPath", self.full_path)
        is_plain = new.isascii() and new.isprintable() and " " not in new
        refuse_unless(is_plain, path, name, "has a character that is invalid in a path; percent-encode it")
        refuse_unless(not {".", ".."} & {*new.split("/")}, path, name, "must have no . or .. segment")


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryFilter:
    num_retries: int = integer("NumRetries", "Attempts after the first.", 0, RETRIES_MAX)
    on: tuple[str, ...] = texts("RetryOn", "Failures that cause a retry.", choices=RETRY_ON)
    on_status_codes: tuple[int, ...] = integers(
        "RetryOnStatusCodes", "HTTP statuses that cause a retry.", 100, 599
    )
    on_connect_failure: bool = flag("RetryOnConnectFailure", "Short for RetryOn connect-failure.")


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeoutFilter:
    request_ms: int = duration("RequestTimeout", "Time limit for the whole request, including retries.")
    idle_ms: int = duration("IdleTimeout", "Time limit with no data in either direction.")


def _merge_filter[Filter: (UrlRewrite, RetryFilter, TimeoutFilter)](
    wide: Filter | None, own: Filter | None
) -> Filter | None:
    if not (wide and own):
        return own or wide
    return replace(
        wide, **{field.name: value for field in fields(own) if (value := getattr(own, field.name))}
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class HeaderFilters:
    headers: tuple[HeaderEdits, ...] = objects("Headers", HeaderEdits, "Edits to headers.", maximum=16)

    def validate(self, path: str) -> None:
        check_edits(path, "Headers", self.headers)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceFilters(HeaderFilters):
    rewrite: UrlRewrite | None = nested("URLRewrite", UrlRewrite, "Changes the path or the host.")
    retry: RetryFilter | None = nested("RetryFilter", RetryFilter, "Overrides the service's retries.")
    timeout: TimeoutFilter | None = nested("TimeoutFilter", TimeoutFilter, "Overrides the timeouts.")
    jwt: JwtRequirement | None = nested("JWT", JwtRequirement, "A JWT that requests must carry.")
    keep_slashes: bool = flag(
        "KeepSlashes",
        "The gateway passes `%2F`, `%5C` and `//` in paths. The service's own rules still apply.",
    )
    ext_proc: None = unsupported("ExtProc", "Weft's gateways call no external processor")
    ext_authz: ExtAuthz | None = unsupported("ExtAuthz", "move it to the rule's Filters")  # noqa: RUF009


@dataclass(frozen=True, slots=True, kw_only=True)
class Filters(ServiceFilters):
    ext_authz: ExtAuthz | None = ext_authz("Replaces the gateway's authorizer.")
    redirect: RequestRedirect | None = nested(
        "RequestRedirect", RequestRedirect, "Answers with a redirect, in place of Services."
    )
    direct: DirectResponse | None = nested(
        "DirectResponse", DirectResponse, "Sends a fixed response, in place of Services."
    )
    cors: Cors | None = nested("CORS", Cors, "Allows cross-origin requests.")
    grpc_web: bool = flag("GRPCWeb", "Translates gRPC-Web for a plain gRPC server.")
    buffering: bool = flag(
        "Buffering", "Shields the service from slow uploads and downloads. gRPC and WebSockets stream."
    )
    request_bytes_max: int = integer(
        "MaxRequestBytes",
        "A larger body gets 413, except in gRPC; no limit by default.",
        0,
        REQUEST_BYTES_MAX,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpBackend(Backend):
    weight: int = integer("Weight", "The relative share. 0 counts as 1, as in Consul.", 0, WEIGHT_MAX)
    filters: ServiceFilters | None = nested(
        "Filters", ServiceFilters, "Override the rule's fields. With several services, only header edits."
    )
    response_filters: HeaderFilters | None = nested("ResponseFilters", HeaderFilters, "Edit responses.")


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpRule:
    matches: tuple[RuleMatch, ...] = objects(
        "Matches", RuleMatch, "One must match. Without any, all requests match.", maximum=16
    )
    filters: Filters | None = nested("Filters", Filters, "Apply to matching requests.")
    response_filters: HeaderFilters | None = nested("ResponseFilters", HeaderFilters, "Edit responses.")
    services: tuple[HttpBackend, ...] = objects("Services", HttpBackend, "Weighted backends.", maximum=16)

    @property
    def _service_filters(self) -> ServiceFilters | None:
        return self.services[0].filters if self.services else None

    @property
    def _has_path_regex(self) -> bool:
        return any(match.path and match.path.match == REGEX for match in self.matches)

    @property
    def settings(self) -> Filters:
        """Returns the rule's effective filters.

        If the rule has only one service, each filter field that the service sets overrides the rule's.
        """
        wide = self.filters or Filters()
        own = self._service_filters or Filters()
        rewrite = _merge_filter(wide.rewrite, own.rewrite)
        if rewrite and own.rewrite and (own.rewrite.path or own.rewrite.full_path):
            rewrite = replace(own.rewrite, hostname=rewrite.hostname)
        elif own.rewrite == UrlRewrite() and rewrite and self._has_path_regex:
            rewrite = replace(rewrite, path="")  # stored entries may have this, and must stay valid
        return replace(
            wide,
            rewrite=rewrite,
            retry=_merge_filter(wide.retry, own.retry),
            timeout=_merge_filter(wide.timeout, own.timeout),
            keep_slashes=own.keep_slashes or wide.keep_slashes,
        )

    @property
    def jwts(self) -> list[JwtRequirement]:
        """The JWT requirements of the rule and of its service. A request must meet all of them."""
        return [filters.jwt for filters in (self.filters, self._service_filters) if filters and filters.jwt]

    def validate(self, path: str) -> None:
        filters = self.filters or Filters()
        ends = [action for action in (self.services, filters.redirect, filters.direct) if action]
        refuse_unless(ends, path, "Services", "is missing")
        refuse_unless(
            len(ends) == 1, path, "", "give only one of Services, RequestRedirect and DirectResponse"
        )
        refuse_unless(
            not (filters.redirect and filters.redirect.path and filters.redirect.path.prefix)
            or not self._has_path_regex,
            path, "Filters.RequestRedirect.Path", "needs Path.Match prefix or exact",
        )  # fmt: skip
        refuse_unless(
            self.services or not (filters.buffering or filters.request_bytes_max),
            path, "Filters", "Buffering and MaxRequestBytes need Services",
        )  # fmt: skip
        for at, service in enumerate(self.services):
            only_edits = not service.filters or service.filters == ServiceFilters(
                headers=service.filters.headers
            )
            refuse_unless(
                len(self.services) == 1 or only_edits,
                path, f"Services[{at}].Filters", "can only edit headers here; move the rest to the rule",
            )  # fmt: skip
        rewrite = self.settings.rewrite or UrlRewrite()
        refuse_unless(
            not rewrite.path or not self._has_path_regex,
            path, "Filters.URLRewrite", "needs Path.Match prefix or exact, or else ReplaceFullPath",
        )  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpRoute(Entry):
    """Routes the requests of an api-gateway to services. The most specific match wins."""

    KIND: ClassVar[str] = "http-route"

    parents: Annotated[tuple[Parent, ...], LISTENERS] = objects(
        "Parents", Parent, "The gateways that serve it.", maximum=32
    )
    hostnames: Annotated[tuple[str, ...], LISTENERS] = texts(
        "Hostnames", "Host names; the listener's by default.", check=check_host
    )
    rules: Annotated[tuple[HttpRule, ...], LISTENERS] = objects(
        "Rules", HttpRule, "Rules.", maximum=ROUTES_MAX
    )
    status: None = read_only("Status", "Reports whether the entry is in effect. Ignored in writes.")

    @property
    def providers(self) -> frozenset[str]:
        return jwt_provider_names((), *(jwt for rule in self.rules for jwt in rule.jwts))

    @property
    def services(self) -> tuple[Backend, ...]:
        return tuple(service for rule in self.rules for service in rule.services)


@dataclass(frozen=True, slots=True, kw_only=True)
class TcpRoute(Entry):
    """Passes the connections of an api-gateway's TCP listener to a service."""

    KIND: ClassVar[str] = "tcp-route"

    parents: Annotated[tuple[Parent, ...], LISTENERS] = objects(
        "Parents", Parent, "The gateways that serve it.", maximum=32
    )
    services: Annotated[tuple[Backend, ...], LISTENERS] = objects(
        "Services", Backend, "Exactly one service.", maximum=1
    )
    status: None = read_only("Status", "Reports whether the entry is in effect. Ignored in writes.")

    def validate(self, path: str) -> None:
        refuse_unless(self.services, path, "Services", "is missing")
