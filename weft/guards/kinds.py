"""The kinds of access control ("guard"): denials, permissions, JWTs, authorisers and client certificates.

It also finds them in a proxy's resources. A new kind needs a class and a line below.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property, lru_cache

from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..proxy_rules.claims import claims_of


class Guard:
    """An access condition that a call must meet, such as a valid JWT. Its `str` is a noun phrase."""

    def implies(self, other: Guard) -> bool:
        """Whether each call that passes this guard surely passes the other."""
        return self == other


Guards = tuple[Guard, ...]
"""A call must pass all of them."""


@dataclass(frozen=True)
class Denial(Guard):
    cause: str

    def implies(self, other: Guard) -> bool:
        return True

    def __str__(self) -> str:
        return self.cause


INVALID_ROUTE = Denial("the route is invalid; see `weft proxies`")


@dataclass(frozen=True)
class Permissions(Guard):
    encoded: tuple[tuple[bool, bytes], ...]  # whether each one allows, and its message
    intention: str = field(compare=False)

    def implies(self, other: Guard) -> bool:
        """Whether every request that these permissions allow is surely allowed by `other` too.

        That holds if `other` has each of our allows, with no additional deny before it. It also holds if the
        two differ only in paths, with our allows narrower or our denies wider.
        """
        if (
            isinstance(other, Permissions)
            and len(self.encoded) == len(other.encoded)
            and self._is_narrower(other)
        ):
            return True
        theirs = other._allow_rules() if isinstance(other, Permissions) else {}
        return all(
            allow_rule in theirs and theirs[allow_rule] <= denies
            for allow_rule, denies in self._allow_rules().items()
        )

    def _is_narrower(self, other: Permissions) -> bool:
        pairs = zip(self.encoded, other.encoded, strict=True)
        return all(
            _is_within(*((own, theirs) if is_allow else (theirs, own)))
            for (is_allow, own), (_, theirs) in pairs
        )

    def _allow_rules(self) -> dict[bytes, frozenset[bytes]]:
        allows = dict[bytes, frozenset[bytes]]()
        denies = frozenset[bytes]()
        for is_allow, message in self.encoded:
            if is_allow:
                allows.setdefault(message, denies)
            else:
                denies |= {message}
        return allows

    def __str__(self) -> str:
        return f"the permissions of {self.intention}"


@dataclass(frozen=True)
class Jwt(Guard):
    encoded: bytes
    route: str = field(default="", compare=False)

    @cached_property
    def message(self) -> pb.JwtRequirement:
        return pb.JwtRequirement.FromString(self.encoded)

    def implies(self, other: Guard) -> bool:
        return isinstance(other, Jwt) and all(
            any(
                provider.name == own.name and all(claim in claims_of(own) for claim in claims_of(provider))
                for provider in other.message.providers
            )
            for own in self.message.providers
        )

    def __str__(self) -> str:
        return f"the JWT requirement ({' or '.join(provider.name for provider in self.message.providers)})"


@dataclass(frozen=True)
class Authorizer(Guard):
    encoded: bytes

    @cached_property
    def message(self) -> pb.ExtAuthz:
        return pb.ExtAuthz.FromString(self.encoded)

    def implies(self, other: Guard) -> bool:
        if not isinstance(other, Authorizer):
            return False
        own = self.message
        theirs = other.message
        return (
            (own.upstream, own.path_prefix, own.context_extensions)
            == (theirs.upstream, theirs.path_prefix, theirs.context_extensions)
            and (
                not own.failure_mode_allow
                or (theirs.failure_mode_allow and own.timeout_ms >= theirs.timeout_ms)
            )
            and set(own.vouched_headers) >= set(theirs.vouched_headers)
        )

    def __str__(self) -> str:
        return f"the authorizer {self.message.upstream}"


@dataclass(frozen=True)
class ClientCertificate(Guard):
    authorities: frozenset[str]  # in base64

    def implies(self, other: Guard) -> bool:
        return isinstance(other, ClientCertificate) and self.authorities <= other.authorities

    def __str__(self) -> str:
        return "the client certificate requirement"


def _is_within(narrow: bytes, wide: bytes) -> bool:
    """Whether the encoded permission `narrow` equals `wide`, or differs only by a path under `wide`'s prefix.

    A permission that requires a JWT must be equal. Otherwise the requests that a narrower allow no longer
    matches could meet a later allow that requires no JWT.
    """
    if narrow == wide:
        return True
    inner, outer = map(pb.Permission.FromString, (narrow, wide))
    path = inner.match.path_prefix or inner.match.path_exact
    prefix = outer.match.path_prefix
    inner.match.path_prefix = prefix
    return inner == outer and path.startswith(prefix) and not inner.HasField("jwt")


def missing_guards(required: Iterable[Guard], met: Guards) -> Guards:
    return tuple(guard for guard in dict.fromkeys(required) if not any(own.implies(guard) for own in met))


def has_denial(guards: Guards) -> bool:
    return any(isinstance(guard, Denial) for guard in guards)


def port_guards(rules: pb.Intentions) -> Guards:
    """Returns the JWT and authoriser conditions that these intentions set for every caller of a sidecar."""
    return *_jwt_guards([rules.jwt]), *_authorizer_guards(rules.ext_authz)


def intention_guards(rule: pb.Intentions.Rule, name: str) -> Guards:
    if not (any(permission.allow for permission in rule.permissions) if rule.permissions else rule.allow):
        return (Denial(f"the deny of {name}"),)
    permissions = tuple((permission.allow, permission.SerializeToString()) for permission in rule.permissions)
    return *_jwt_guards([rule.jwt]), *([Permissions(permissions, name)] if permissions else [])


def ingress_port_guards(port: pb.Ingress.Port) -> Guards:
    return () if port.tls.client_optional else client_cert_guards(port.tls.client_roots_pem)


def ingress_rule_guards(rule: pb.Ingress.Rule) -> Guards:
    if rule.refuses:
        return (INVALID_ROUTE,)
    return *_jwt_guards(rule.jwt, rule.route.name), *_authorizer_guards(rule.ext_authz)


@lru_cache(64)
def client_cert_guards(roots_pem: str) -> Guards:
    roots = frozenset(re.findall("BEGIN[A-Z0-9]+-+([^-]+)", "".join(roots_pem.split())) or [roots_pem])
    return (ClientCertificate(roots),) if roots_pem else ()


def _jwt_guards(requirements: Iterable[pb.JwtRequirement], route: str = "") -> Guards:
    return tuple(
        Jwt(requirement.SerializeToString(), route) for requirement in requirements if requirement.providers
    )


def _authorizer_guards(message: pb.ExtAuthz) -> Guards:
    return (Authorizer(message.SerializeToString(deterministic=True)),) if message.upstream else ()
