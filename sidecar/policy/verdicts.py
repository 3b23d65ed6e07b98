# Hot path: bench/features.py
"""Caches authorisation verdicts by what the rules found in a request's JWTs, instead of by the JWTs. Sans-IO.

Users differ in their tokens, but rules tell only a few kinds of them apart. So a request costs a lookup of
its token and a test of its time and claims, and the rules run once for each kind.
"""

from collections.abc import Callable
from typing import Any, Final

from ..config.admission import Claim, TokenSource
from ..h2.block import Block, Field, Head
from ..h2.varying import Varying
from .tokens import KeySet, TokenResult, Verifier

VERDICTS_MAX: Final = 16  # for one head; a request tries them in turn, and a full cache is emptied


class JwtFinding:
    """The results of the tests that the rules have made on one provider's JWT, without the claims' values."""

    __slots__ = ("_claims", "error", "lacks_key", "location", "verifier")

    def __init__(self, verifier: Verifier, token: TokenResult, now: float) -> None:
        self.verifier = verifier
        self.error: str = token.error_at(now)
        self.lacks_key: bool = token.lacks_key
        self.location = token.location
        self._claims: list[tuple[Claim, bool]] = []

    def test_claim(self, token: TokenResult, claim: Claim) -> bool:
        is_met = token.has_claim(claim)
        self._claims.append((claim, is_met))
        return is_met

    def holds_for(self, token: TokenResult, now: float) -> bool:
        if token.location is not self.location or token.lacks_key != self.lacks_key:
            return False
        if token.error_at(now) != self.error:
            return False
        for claim, is_met in self._claims:  # noqa: SIM110 - a generator would keep this from being compiled
            if token.has_claim(claim) != is_met:
                return False
        return True


Findings = tuple[JwtFinding, ...]  # in the order in which the rules asked for the tokens
Judge = Callable[[Head, Block, float], tuple[Findings, Any]]
"""Takes the head with all that matchers read, the request with its tokens, and the time in Unix seconds."""


def withheld_headers(findings: Findings) -> frozenset[bytes]:
    """Returns the names of the headers to remove, because they hold a valid JWT that is not forwarded."""
    places = [finding.location for finding in findings if not finding.error]
    return frozenset(
        [
            location.name.encode()
            for location in places
            if location and location.place is TokenSource.HEADER and not location.forward
        ]
    )


def lacking_key_sets(findings: Findings) -> tuple[KeySet, ...]:
    """Returns the JWKS that lacked a JWT's key, and so might verify it after a new fetch."""
    return tuple([finding.verifier.key_set for finding in findings if finding.lacks_key])


class VerdictCache:
    """Caches the results of `judge` for the requests that share the same stable header fields, `head`.

    `reads` names the varying fields on which the result depends as well.
    """

    __slots__ = ("_judge", "_known", "_varying", "claims")

    def __init__(self, head: Head, reads: frozenset[bytes], judge: Judge) -> None:
        self._varying = Varying(head, reads)
        self._judge = judge
        self._known: list[tuple[Findings, Any]] = []  # for the values that `_varying` saw last
        self.claims: tuple[Field, ...] = ()  # the fields that pass on the claims of the last request

    def result_for(self, request: Block, now: float) -> Any:
        whole = self._varying.head_if_changed(request.extra)
        if whole is None:
            for findings, result in self._known:
                if self._check_tokens(findings, request, now):
                    return result
        if whole is not None or len(self._known) >= VERDICTS_MAX:
            self._known.clear()
        findings, result = self._judge(whole or self._varying.full_head(request.extra), request, now)
        self._known.append((findings, result))
        self._check_tokens(findings, request, now)
        return result

    def _check_tokens(self, findings: Findings, request: Block, now: float) -> bool:
        """Whether the request's JWTs give the same test results as `findings`, so a cached verdict applies.

        If so, `self.claims` holds the headers that forward this request's claims.
        """
        self.claims = ()
        finding: JwtFinding
        for finding in findings:
            token = finding.verifier.verify(request.head, request.extra)
            if not finding.holds_for(token, now):
                return False
            if not finding.error:
                self.claims += token.forwarded
        return True
