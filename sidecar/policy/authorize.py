"""Decides whether a caller may call this service, by intentions as Consul defines them. Sans-IO.

Rules are sorted by precedence, and the first match decides. A verdict depends only on the caller's identity,
so it can be cached by (snapshot, SPIFFE id). A `RequestAuthorizer` adds the checks of each request.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from weft.identity.spiffe import SpiffeId
from weft.proxy_rules.inbound import ANY_SERVICE

from ..config.admission import Admission, JwtProvider
from ..config.snapshot import Rule
from .permissions import RequestAuthorizer, action_text
from .tokens import KeySet, Verifier, inline_keys

_NO_CHECKS = Admission()


class Verdict(NamedTuple):
    """The decision about one caller. If `per_request` is set, each request must pass that check too.
    `reason` names the intention. It reaches logs, counters and the caller, so it holds no secret."""

    allowed: bool
    reason: str
    per_request: RequestAuthorizer | None = None


class Authorizer:
    """The intentions of one service. `reads` lists the parts of a request that they inspect.

    `plaintext` is the verdict on a caller without a certificate, which no intention can name.
    """

    __slots__ = ("_default", "_rules", "plaintext", "reads", "verifiers")

    def __init__(
        self,
        rules: Sequence[Rule],
        default_allow: bool,
        admission: Admission = _NO_CHECKS,
        keys: Callable[[JwtProvider], KeySet] = inline_keys,
        *,
        is_permissive: bool = False,
    ) -> None:
        self.verifiers = {
            name: Verifier(provider, keys(provider)) for name, provider in admission.providers.items()
        }
        self._rules = [(rule, self._compile_rule(rule, admission)) for rule in rules]
        self._default = self._without_rule("default", admission, allows=default_allow)
        self.plaintext = self._without_rule("plaintext", admission, allows=is_permissive)
        verdicts = *(verdict for _, verdict in self._rules), self._default, self.plaintext
        authorizers = [verdict.per_request for verdict in verdicts]
        self.reads: frozenset[bytes] = frozenset().union(
            *(authorizer.reads for authorizer in authorizers if authorizer is not None)
        )

    def _without_rule(self, name: str, admission: Admission, *, allows: bool) -> Verdict:
        """Returns a verdict that only the service's JWT requirement restricts."""
        verdict = Verdict(allows, f"{name} {'allow' if allows else 'deny'}")
        if not (allows and admission.jwt):
            return verdict
        per_request = RequestAuthorizer(name, True, (), (admission.jwt,), self.verifiers)
        return verdict._replace(per_request=per_request)

    def _compile_rule(self, rule: Rule, admission: Admission) -> Verdict:
        name = f"intention {rule.name or rule.id}"
        if not (rule.permissions or (rule.allow and (rule.jwt or admission.jwt))):
            return Verdict(rule.allow, f"{name} {action_text(rule.allow)}")
        per_request = RequestAuthorizer(
            name, rule.allow, rule.permissions, (admission.jwt, rule.jwt), self.verifiers
        )
        return Verdict(
            per_request.can_allow,
            f"{name} {'has permissions' if per_request.can_allow else 'denies'}",
            per_request,
        )

    def decide(self, source: SpiffeId, peer: str = "") -> Verdict:
        """Returns the verdict of the first intention that matches the verified identity `source`.
        If none matches, the default applies, except that a caller from a `peer` cluster is always denied."""
        for rule, verdict in self._rules:
            if _matches(rule, source):
                return verdict
        return Verdict(False, f"no intention names the peer {peer}") if peer else self._default


def _matches(rule: Rule, source: SpiffeId) -> bool:
    if rule.trust_domain != source.trust_domain:
        return False
    if rule.datacenter and rule.datacenter != source.datacenter:
        return False
    # Intentions name services of the default namespace. Only a wildcard covers other namespaces.
    return rule.source == ANY_SERVICE or (rule.source == source.service and source.namespace == "default")
