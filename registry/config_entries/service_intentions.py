"""The service-intentions config entry: all intentions of one destination. The catalog stores them singly."""

from dataclasses import dataclass
from functools import lru_cache
from typing import Annotated, ClassVar

import orjson

from weft.protocol.peers import format_source

from . import checks
from .affects import NO_PROXY, SERVING, Affects, Calls, Guards
from .entry import Entry
from .errors import InvalidEntry, UnreadableEntry
from .fields import absent_if_empty, nested, objects, port_name, read_only, tenancy, text
from .matching import GrpcRules, HttpRules, JwtRequirement
from .peer_name import check_peer_name
from .schema import canonical_json, read, refuse_unless, to_document

SOURCES_MAX = 4096
PERMISSIONS_MAX = 128
ACTIONS = ("allow", "deny")
NO_SOURCES = "is missing: at least one source is required"
AUDIT = "audit"
DESCRIPTION_CHARS_MAX = 512
_CALLERS = Affects(SERVING, Calls.INBOUND, Guards.CALLER)
_ALL_CALLERS = Affects(SERVING, Calls.INBOUND, Guards.PORT)


@dataclass(frozen=True, slots=True, kw_only=True)
class Permission:
    action: str = text("Action", "The action for a matching request.", choices=ACTIONS)
    http: HttpRules | None = nested(
        "HTTP", HttpRules, "The requests to match. Required without GRPC, JWT or Port; `{}` matches all."
    )
    grpc: GrpcRules | None = nested("GRPC", GrpcRules, "A gRPC service or method, instead of a path.")
    jwt: JwtRequirement | None = nested("JWT", JwtRequirement, "A JWT that matching requests must carry.")
    port: str = port_name(
        "The named port to match, or `*` for all. A permission with only a Port also applies to TCP.",
        may_be_any=True,
    )

    @property
    def is_layer7(self) -> bool:
        return bool(self.http or self.grpc or self.jwt)

    def validate(self, path: str) -> None:
        refuse_unless(self.action, path, "Action", "is missing: allow or deny")
        refuse_unless(self.is_layer7 or self.port, path, "", "give HTTP, GRPC or JWT")
        http = self.http
        has_path = http and (http.path_exact or http.path_prefix or http.path_regex)
        refuse_unless(not (self.grpc and has_path), path, "GRPC", "cannot be combined with an HTTP path")


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceIntention:
    name: str = text("Name", "Calling service, or `*`.", check=checks.service_or_wildcard)
    action: str = text("Action", "The action for all calls from this source.", choices=ACTIONS)
    permissions: tuple[Permission, ...] = objects(
        "Permissions",
        Permission,
        "The first matching permission decides. If none matches, the sidecar denies the call.",
        maximum=PERMISSIONS_MAX,
    )
    description: Annotated[str, NO_PROXY] = text("Description", "Free text.", maximum=DESCRIPTION_CHARS_MAX)
    type: Annotated[str, NO_PROXY] = text("Type", "The source's type.", choices=("consul",))
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")
    peer: str = text(
        "Peer",
        "The caller's cluster. A source without Peer or SamenessGroup never matches a peer's service.",
        check=check_peer_name,
    )
    sameness_group: str = absent_if_empty(
        text(
            "SamenessGroup",
            "The caller is in any member of this group. A source that names the member itself goes first.",
            check=checks.group_name,
        )
    )
    precedence: None = read_only("Precedence", "Worked out from the names: 9, 8, 6 or 5.")
    legacy_id: None = read_only("LegacyID", "Ignored in writes.")
    legacy_meta: None = read_only("LegacyMeta", "Ignored in writes.")
    legacy_created: None = read_only("LegacyCreateTime", "Ignored in writes.")
    legacy_updated: None = read_only("LegacyUpdateTime", "Ignored in writes.")

    @property
    def key(self) -> str:
        return format_source(self.name, self.peer, self.sameness_group)

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing: a service or *")
        refuse_unless(not (self.peer and self.sameness_group), path, "SamenessGroup", "conflicts with Peer")
        refuse_unless(
            bool(self.action) != bool(self.permissions), path, "Action", "give either Action or Permissions"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceIntentions(Entry):
    """Lists the services that may call a service. Name is the destination, or `*`."""

    KIND: ClassVar[str] = "service-intentions"
    IS_OF_SERVICE: ClassVar[bool] = True

    sources: Annotated[tuple[SourceIntention, ...], _CALLERS] = objects(
        "Sources", SourceIntention, "One item per calling service. Optional with JWT.", maximum=SOURCES_MAX
    )
    jwt: Annotated[JwtRequirement | None, _ALL_CALLERS] = nested(
        "JWT", JwtRequirement, "A JWT that every request must carry."
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.sources or self.jwt, path, "Sources", NO_SOURCES)
        names = set[str]()
        for at, source in enumerate(self.sources):
            refuse_unless(
                source.key not in names, path, f"Sources[{at}].Name", f"{source.key!r} is listed twice"
            )
            names.add(source.key)
            refuse_unless(
                self.name != "*" or not source.permissions,
                path, f"Sources[{at}].Permissions", "cannot be used with the destination *",
            )  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class DefaultIntention(Entry):
    """Decides the calls that no intention matches, in place of `--default-intention`. Name is the
    destination, or `*` for each service without an entry of its own. It never admits a peer's service."""

    KIND: ClassVar[str] = "default-intention"
    IS_OF_SERVICE: ClassVar[bool] = True

    action: Annotated[str, _CALLERS] = text(
        "Action", "`audit` lets the calls pass, and the servers count and log them.", choices=(AUDIT, "deny")
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.action, path, "Action", "is missing: audit or deny")


INTENTION_KINDS = (ServiceIntentions.KIND, DefaultIntention.KIND)


def parse_permissions(raw: object) -> tuple[Permission, ...]:
    """Parses the permissions that a client sends to the intentions API. Raises InvalidEntry."""
    if not isinstance(raw, list):
        raise UnreadableEntry("Permissions", "must be a list")
    if len(raw) > PERMISSIONS_MAX:
        raise InvalidEntry("Permissions", f"has {len(raw)} items; the limit is {PERMISSIONS_MAX}")
    return tuple(read(Permission, item, f"Permissions[{at}]") for at, item in enumerate(raw))


def encode_permissions(permissions: tuple[Permission, ...]) -> bytes:
    return canonical_json([to_document(permission) for permission in permissions]) if permissions else b""


@lru_cache(4096)
def decode_permissions(body: bytes) -> tuple[Permission, ...]:
    """Parses an intention's stored permissions from JSON. Empty input gives (). Raises InvalidEntry."""
    return parse_permissions(_load_json(body, "Permissions")) if body else ()


def encode_jwt(jwt: JwtRequirement | None) -> bytes:
    return canonical_json(to_document(jwt)) if jwt else b""


@lru_cache(1024)
def decode_jwt(body: bytes) -> JwtRequirement | None:
    """Parses a stored JWT requirement from JSON. Empty input gives None. Raises InvalidEntry."""
    return read(JwtRequirement, _load_json(body, "JWT"), "JWT") if body else None


def _load_json(body: bytes, path: str) -> object:
    try:
        return orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise UnreadableEntry(path, str(error)) from None


def jwt_provider_names(permissions: tuple[Permission, ...], *jwts: JwtRequirement | None) -> frozenset[str]:
    needed = (*(permission.jwt for permission in permissions), *jwts)
    return frozenset(provider.name for jwt in needed if jwt for provider in jwt.providers)
