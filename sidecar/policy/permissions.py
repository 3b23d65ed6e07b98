"""Sans-IO. Checks each request against an intention's permissions and JWT requirements.

A verdict is a pure function of the head, the caller and the time. Time matters only for tokens, and a verdict
carries its period of validity. So it holds for each request that agrees in the parts `reads`.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ..config.admission import Permission, Requirement, TokenSource
from ..config.traffic import HttpMatch
from ..h2.block import Field, Head
from .match import Matcher, matcher_inputs
from .multi_value import OnAmbiguity
from .normalize import path_variants
from .tokens import TokenResult, Verifier

Verifiers = Mapping[str, Verifier]


class RequestVerdict(NamedTuple):
    """The decision about one request, valid from `since` to `until` (Unix seconds).
    `unproven` is True if the request was denied for lack of a suitable JWT."""

    allowed: bool
    reason: str
    unproven: bool = False
    proofs: tuple[TokenResult, ...] = ()  # the valid tokens that were checked
    since: float = -math.inf
    until: float = math.inf

    def is_valid_at(self, now: float) -> bool:
        return self.since <= now < self.until

    @property
    def never_expires(self) -> bool:
        return self.since == -math.inf and self.until == math.inf


@dataclass(slots=True)
class _RequestCheck:
    """Checks one request's JWTs. Verifies each token once, and tracks how long the result is valid."""

    head: Head
    now: float
    verifiers: Verifiers
    proofs: dict[str, TokenResult] = field(default_factory=dict)

    def jwt_error(self, requirement: Requirement) -> str:
        errors = []
        for option in requirement:
            proof = self.proofs.get(option.provider)
            if proof is None:
                proof = self.proofs[option.provider] = self.verifiers[option.provider].verify(self.head)
            error = proof.error_at(self.now)
            if not error and not all(map(proof.has_claim, option.claims)):
                error = f"the token of {option.provider} lacks a claim"
            if not error:
                return ""
            errors.append(error)
        return errors[0] if errors else ""

    def make_verdict(self, allowed: bool, reason: str, *, unproven: bool = False) -> RequestVerdict:
        since, until, valid = -math.inf, math.inf, []
        for proof in self.proofs.values():
            for moment in proof.since, proof.until:
                if since < moment <= self.now:
                    since = moment
                elif self.now < moment < until:
                    until = moment
            if not proof.error_at(self.now):
                valid.append(proof)
        return RequestVerdict(allowed, reason, unproven, tuple(valid), since, until)


class RequestAuthorizer:
    """Authorises requests under one intention or ingress rule. `allow` applies if it has no permissions."""

    __slots__ = (
        "_allow",
        "_excepted",
        "_name",
        "_permissions",
        "_required",
        "_verifiers",
        "can_allow",
        "reads",
        "strict",
    )

    def __init__(
        self,
        name: str,
        allow: bool,
        permissions: Sequence[Permission],
        requirements: Sequence[Requirement],
        verifiers: Verifiers,
    ) -> None:
        """`name` appears in each verdict's reason. Every request must meet all the JWT `requirements`."""
        self._name = name
        self._allow = allow
        self._permissions = [
            (it, Matcher(it.match, OnAmbiguity.FAILS if it.allow else OnAmbiguity.HOLDS))
            for it in permissions
        ]
        excepted = {at for it in permissions for at in it.excepted}
        self._excepted = [
            (at, Matcher(it.match, OnAmbiguity.HOLDS)) for at, it in enumerate(permissions) if at in excepted
        ]
        self._required = tuple(it for it in requirements if it)
        self._verifiers = verifiers
        self.can_allow = any(it.allow for it in permissions) if permissions else allow
        self.strict = any(matches_on_path(it.match) for it in permissions)
        every = [*self._required, *(it.jwt for it in permissions)]
        self.reads = matcher_inputs(matcher for _, matcher in (*self._permissions, *self._excepted)).union(
            *(verifiers[it.provider].reads for requirement in every for it in requirement)
        )

    def authorize(self, head: Head, source: str, now: float) -> RequestVerdict:
        """Allows or denies a request from the authenticated service `source`. `head` must be normalised."""
        check = _RequestCheck(head, now, self._verifiers)
        for requirement in self._required:
            if error := check.jwt_error(requirement):
                return check.make_verdict(False, f"{self._name}: {error}", unproven=True)
        if not self._permissions:
            return check.make_verdict(self._allow, f"{self._name} {_action_text(self._allow)}")
        verdicts = [self._match_permissions(check, it, source) for it in path_variants(head)]
        allowed, reason, unproven = next((it for it in verdicts if not it[0]), verdicts[0])
        return check.make_verdict(allowed, reason, unproven=unproven)

    def _match_permissions(self, check: _RequestCheck, head: Head, source: str) -> tuple[bool, str, bool]:
        """Applies the first matching permission. Returns (allowed, reason, denied for lack of a JWT)."""
        lacking, at = "", -1
        for permission, matcher in self._permissions:
            at += not permission.is_implied
            if not matcher.matches(head, source):
                continue
            if permission.excepted and any(
                place in permission.excepted and it.matches(head, source) for place, it in self._excepted
            ):
                continue
            if error := check.jwt_error(permission.jwt):
                lacking = lacking or (error if permission.allow else "")
                continue
            if permission.is_implied:
                return True, f"{self._name} allows a method, and so health checks", False
            action = _action_text(permission.allow)
            return permission.allow, f"permission {at} of {self._name} {action}", False
        if lacking:
            return False, f"{self._name}: {lacking}", True
        return False, f"no permission of {self._name} matches", False


def token_edits(
    verdict: RequestVerdict | None, verifiers: Verifiers
) -> tuple[frozenset[bytes], tuple[Field, ...]]:
    """The headers with a verified JWT that is not forwarded, and the fields that pass its claims on."""
    tokens: list[bytes] = []
    claims: tuple[Field, ...] = ()
    for proof in verdict.proofs if verdict else ():
        if (at := proof.location) and at.place is TokenSource.HEADER and not at.forward:
            tokens.append(at.name.encode())
        claims += verifiers[proof.provider].payload_header(proof)
    return frozenset(tokens), claims


def matches_on_path(match: HttpMatch | None) -> bool:
    return match is not None and (
        match.path_kind is not None or match.grpc_service is not None or match.grpc_method is not None
    )


def _action_text(allow: bool) -> str:
    return "allows" if allow else "denies"
