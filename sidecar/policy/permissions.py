"""Checks each request against an intention's permissions and JWT requirements. Sans-IO.

A verdict is a pure function of the request's stable headers, the caller, and the results of the JWT checks
(`Findings`). So it can be reused for any request that has the same values in the parts that `matcher_reads`
names, and whose tokens give the same results.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ..config.admission import Permission, Requirement
from ..config.traffic import HttpMatch
from ..h2.block import NO_EXTRA, Block, Head
from .match import Matcher, matcher_inputs, names_grpc_call
from .multi_value import OnAmbiguity
from .normalize import path_variants
from .tokens import TokenResult, Verifier
from .verdicts import Findings, JwtFinding

Verifiers = Mapping[str, Verifier]


class RequestVerdict(NamedTuple):
    """The decision about one request. `unproven` is True if it was denied for lack of a suitable JWT."""

    allowed: bool
    reason: str
    unproven: bool = False
    findings: Findings = ()


class _RequestCheck:
    """Checks one request's JWTs. Verifies each token once, and records what it finds."""

    __slots__ = ("_found", "_now", "_request", "_verifiers")

    def __init__(self, request: Block, now: float, verifiers: Verifiers) -> None:
        self._request = request
        self._now = now
        self._verifiers = verifiers
        self._found: dict[str, tuple[TokenResult, JwtFinding]] = {}

    def jwt_error(self, requirement: Requirement) -> str:
        errors = []
        for option in requirement:
            token, finding = self._found.get(option.provider) or self._verify(option.provider)
            error = finding.error
            if not error and not all(finding.test_claim(token, claim) for claim in option.claims):
                error = f"the token of {option.provider} lacks a claim"
            if not error:
                return ""
            errors.append(error)
        return errors[0] if errors else ""

    def _verify(self, provider: str) -> tuple[TokenResult, JwtFinding]:
        verifier = self._verifiers[provider]
        token = verifier.verify(self._request.head, self._request.extra)
        found = self._found[provider] = token, JwtFinding(verifier, token, self._now)
        return found

    def make_verdict(self, allowed: bool, reason: str, *, unproven: bool = False) -> RequestVerdict:
        return RequestVerdict(
            allowed, reason, unproven, tuple([finding for _, finding in self._found.values()])
        )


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
        "matcher_reads",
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
            (
                permission,
                Matcher(permission.match, OnAmbiguity.FAILS if permission.allow else OnAmbiguity.HOLDS),
            )
            for permission in permissions
        ]
        excepted = {at for permission in permissions for at in permission.excepted}
        self._excepted = [
            (at, Matcher(permission.match, OnAmbiguity.HOLDS))
            for at, permission in enumerate(permissions)
            if at in excepted
        ]
        self._required = tuple(requirement for requirement in requirements if requirement)
        self._verifiers = verifiers
        self.can_allow = any(permission.allow for permission in permissions) if permissions else allow
        self.strict = any(matches_on_path(permission.match) for permission in permissions)
        every = [*self._required, *(permission.jwt for permission in permissions)]
        self.matcher_reads = matcher_inputs(matcher for _, matcher in (*self._permissions, *self._excepted))
        self.reads = self.matcher_reads.union(
            *(verifiers[option.provider].reads for requirement in every for option in requirement)
        )

    def authorize(self, head: Head, source: str, now: float, sent: Block | None = None) -> RequestVerdict:
        """Allows or denies a request from the authenticated service `source`.

        `head` must be normalised. JWTs are read from `sent`, the request as it was received, or else from
        `head`.
        """
        check = _RequestCheck(sent or Block(head, NO_EXTRA), now, self._verifiers)
        for requirement in self._required:
            if error := check.jwt_error(requirement):
                return check.make_verdict(False, f"{self._name}: {error}", unproven=True)
        if not self._permissions:
            return check.make_verdict(self._allow, f"{self._name} {action_text(self._allow)}")
        verdicts = [self._match_permissions(check, variant, source) for variant in path_variants(head)]
        allowed, reason, unproven = next((verdict for verdict in verdicts if not verdict[0]), verdicts[0])
        return check.make_verdict(allowed, reason, unproven=unproven)

    def _match_permissions(self, check: _RequestCheck, head: Head, source: str) -> tuple[bool, str, bool]:
        """Applies the first matching permission. Returns (allowed, reason, denied for lack of a JWT)."""
        lacking = ""
        at = -1
        for permission, matcher in self._permissions:
            at += not (permission.is_implied or permission.is_variant)
            if not matcher.matches(head, source):
                continue
            if permission.excepted and any(
                place in permission.excepted and excepted_matcher.matches(head, source)
                for place, excepted_matcher in self._excepted
            ):
                continue
            if error := check.jwt_error(permission.jwt):
                lacking = lacking or (error if permission.allow else "")
                continue
            if permission.is_implied:
                return True, f"{self._name} allows a method, and so health checks", False
            action = action_text(permission.allow)
            return permission.allow, f"permission {at} of {self._name} {action}", False
        if lacking:
            return False, f"{self._name}: {lacking}", True
        return False, f"no permission of {self._name} matches", False


def matches_on_path(match: HttpMatch | None) -> bool:
    return match is not None and (match.path_kind is not None or names_grpc_call(match))


def action_text(allow: bool) -> str:
    return "allows" if allow else "denies"
