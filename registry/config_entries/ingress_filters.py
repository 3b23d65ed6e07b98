"""The filters by which an ingress gateway answers a request itself. They have the Gateway API's names."""

import re
from dataclasses import dataclass

from . import checks
from .errors import InvalidEntry
from .fields import flag, integer, nested, text, texts
from .ingress_parts import ANY, check_host, normalise_host
from .matching import port
from .schema import refuse_unless

REDIRECTS = (301, 302, 303, 307, 308)
BODY_CHARS_MAX = 4096  # as in Envoy; a service should serve what is larger
METHODS = ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE")
_ORIGIN = re.compile(r"\*|[a-z][a-z0-9+.-]*://((\*\.)?[a-z0-9_.-]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?")
_USUAL_PORT = re.compile(r"(http://.*):80|(https://.*):443")


def normalise_origin(value: str) -> str:
    """An origin as browsers send it: in lower case, without a final slash or its scheme's usual port."""
    origin = value.lower().removesuffix("/")
    usual = _USUAL_PORT.fullmatch(origin)
    return (usual[1] or usual[2]) if usual else origin


def _check_origin(value: str, path: str) -> None:
    if not _ORIGIN.fullmatch(normalise_origin(value)):
        raise InvalidEntry(path, f"{value[:64]!r} must be an origin without path: https://app.example.com")


def check_exact_host(value: str, path: str) -> None:
    check_host(value, path)
    if ANY in value or normalise_host(value) != value.lower():
        raise InvalidEntry(path, "must be a host name without a wildcard or port")


def _check_redirect_path(value: str, path: str) -> None:
    if "?" in value:
        raise InvalidEntry(path, "must have no query; give that in the redirect's Query")
    checks.http_path(value, path)


def _check_query(value: str, path: str) -> None:
    if "#" in value or not value.isprintable():
        raise InvalidEntry(path, "has a character that is invalid in a query; percent-encode it")


@dataclass(frozen=True, slots=True, kw_only=True)
class PathModifier:
    full: str = text("ReplaceFullPath", "The new path.", check=_check_redirect_path)
    prefix: str = text("ReplacePrefixMatch", "Replaces the matched prefix.", check=checks.http_path)

    def validate(self, path: str) -> None:
        refuse_unless(
            bool(self.full) != bool(self.prefix), path, "", "give ReplaceFullPath or ReplacePrefixMatch"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestRedirect:
    scheme: str = text("Scheme", "The request's scheme by default.", choices=("http", "https"))
    hostname: str = text("Hostname", "The request's host by default.", check=check_exact_host)
    port: int = port("Port", "Defaults to the standard port of a new Scheme, else the request's port.")
    path: PathModifier | None = nested("Path", PathModifier, "The request's path by default.")
    query: str = text(
        "Query",
        "Such as `a=1&b=2`, or `?` for none. The request's by default.",
        maximum=1024,
        check=_check_query,
    )
    status: int = integer("StatusCode", "301, 302, 303, 307 or 308; 302 by default.", 301, 308)

    @property
    def reflects_host(self) -> bool:
        return bool(self.scheme or self.port) and not self.hostname

    def validate(self, path: str) -> None:
        refuse_unless(self.status in (0, *REDIRECTS), path, "StatusCode", "use 301, 302, 303, 307 or 308")
        changes = self.scheme or self.hostname or self.port or self.path or self.query
        refuse_unless(changes, path, "", "redirects to itself; give Scheme, Hostname, Port, Path or Query")


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectResponse:
    status: int = integer("StatusCode", "200 by default.", 200, 599)
    body: str = text("Body", "The body.", maximum=BODY_CHARS_MAX)
    content_type: str = text("ContentType", "Plain text in UTF-8 by default.", check=checks.header_value)

    def validate(self, path: str) -> None:
        refuse_unless(
            not self.body or self.status not in (204, 205, 304), path, "Body", "must be empty for this status"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Cors:
    origins: tuple[str, ...] = texts(
        "AllowOrigins",
        "Such as `https://app.example.com`, `https://*.example.com` or `*`.",
        check=_check_origin,
    )
    methods: tuple[str, ...] = texts("AllowMethods", "Added to GET, HEAD and POST.", choices=(*METHODS, ANY))
    headers: tuple[str, ...] = texts(
        "AllowHeaders", "Request headers that scripts may set, or `*`.", check=checks.header_name
    )
    exposed: tuple[str, ...] = texts(
        "ExposeHeaders", "Response headers that scripts may read.", check=checks.header_name
    )
    credentials: bool = flag("AllowCredentials", "Lets scripts send cookies.")
    max_age_s: int = integer("MaxAge", "Seconds for which a browser caches a preflight result.", 0, 86_400)

    def validate(self, path: str) -> None:
        refuse_unless(self.origins, path, "AllowOrigins", "is missing")
        refuse_unless(
            not (self.credentials and ANY in self.exposed),
            path, "ExposeHeaders", "browsers ignore * with AllowCredentials; name the headers",
        )  # fmt: skip
        refuse_unless(
            not (self.credentials and ANY in self.origins),
            path, "AllowCredentials", "would let every site act as your users; name the origins",
        )  # fmt: skip
