"""Checks a request at an ingress gateway against its access controls ("guards"), such as JWTs. Sans-IO."""

from contextlib import suppress
from dataclasses import replace
from functools import lru_cache, partial
from typing import NamedTuple

from weft.formats.regex import InvalidPattern
from weft.guards.kinds import INVALID_ROUTE, Authorizer, Guards, Jwt, missing_guards
from weft.proxy_rules.matches import TextKind

from ..config.admission import ExtAuthz
from ..config.ingress import DirectResponse, IngressRule
from ..config.traffic import HttpMatch
from ..errors import CallerDenied, NotParsed, TokenRefused
from ..h2.block import Block, Field, Head
from .decisions import RequestValues
from .inbound import parse_ext_authz, parse_requirement
from .local_replies import LOCAL_REPLIES, LocalReply
from .match import Matcher
from .multi_value import OnAmbiguity
from .permissions import RequestAuthorizer, Verifiers
from .tokens import KeySet
from .verdicts import Findings, VerdictCache, lacking_key_sets, withheld_headers

_DENIED = LOCAL_REPLIES[CallerDenied]._replace(grpc_message="weft: denied by the gateway")
_NO_TOKEN = LOCAL_REPLIES[TokenRefused]


class GuardResult(NamedTuple):
    refusal: LocalReply | None = None
    tokens: frozenset[bytes] = frozenset()  # the headers to drop from the head
    claims: tuple[Field, ...] = ()  # the fields to add to it
    authorizers: tuple[ExtAuthz, ...] = ()  # still to ask


class _TokenCheck:
    """Checks the JWTs of requests with the same stable headers (`Head`), and caches the verdicts."""

    __slots__ = ("_head", "_verdicts")

    def __init__(self, authorizer: RequestAuthorizer, head: Head) -> None:
        self._head = head.copy_with((), b"")  # the head itself may refer to us, by its plan
        self._verdicts = VerdictCache(head, authorizer.matcher_reads, partial(_judge_tokens, authorizer))

    def __call__(self, values: RequestValues) -> GuardResult:
        found = self._verdicts.result_for(Block(self._head, values.extra), values.wall)
        result: GuardResult = found[0]
        values.lacking = found[1]
        claims = () if result.refusal else self._verdicts.claims
        if claims and not values.per_user.issuperset(dict(claims)):
            result = result._replace(claims=claims)
            claims = ()
        values.tokens = result.tokens
        values.claims = claims
        return result


def _judge_tokens(
    authorizer: RequestAuthorizer, head: Head, sent: Block, wall: float
) -> tuple[Findings, tuple[GuardResult, tuple[KeySet, ...]]]:
    allowed, reason, _, findings = authorizer.authorize(head, "", wall, sent)
    if not allowed:
        return findings, (GuardResult(_NO_TOKEN.with_detail(reason)), lacking_key_sets(findings))
    return findings, (GuardResult(None, withheld_headers(findings)), ())


def evaluate_guards(
    guards: Guards, passed: Guards, head: Head, verifiers: Verifiers, values: RequestValues
) -> GuardResult:
    """Checks an ingress request against its access conditions (`guards`), such as required JWTs.

    Returns a refusal, or the header edits and the external authorisers that must still be asked. It skips the
    guards that the TLS handshake has satisfied, `passed`. A guard of an unknown kind denies.
    """
    requirements = []
    routes = set[str]()
    authorizers = list[ExtAuthz]()
    for guard in missing_guards(guards, passed):
        if isinstance(guard, Jwt):
            available = tuple(own for own in parse_requirement(guard.message) if own.provider in verifiers)
            if not available:
                provider = guard.message.providers[0].name
                return GuardResult(_NO_TOKEN.with_detail(f"provider {provider} is missing"))
            requirements.append(available)
            routes.add(guard.route)
        elif isinstance(guard, Authorizer) and (settings := authorizer_settings(guard)):
            authorizers.append(settings)
        elif guard == INVALID_ROUTE:
            return GuardResult(_NO_TOKEN.with_detail(str(guard)))
        else:
            return GuardResult(_DENIED.with_detail(f"the service's route meets {guard}"))
    result = GuardResult()
    if routes:
        authorizer = RequestAuthorizer(
            f"route {' and '.join(sorted(routes))}", True, (), requirements, verifiers
        )
        result = values.check(_TokenCheck(authorizer, head))
    if result.refusal or not authorizers:
        return result
    if head.method == b"CONNECT":
        return GuardResult(LOCAL_REPLIES[NotParsed])
    return result._replace(authorizers=tuple(authorizers))


@lru_cache(256)
def authorizer_settings(guard: Authorizer) -> ExtAuthz | None:
    return parse_ext_authz(guard.message)


def hides_path(rule: IngressRule) -> bool:
    return isinstance(rule.answer, DirectResponse) and rule.answer.status // 100 == 4


def loose_matchers(match: HttpMatch) -> list[Matcher]:
    """Returns matchers for the requests that an application may treat like those that `match` matches.

    Express, for example, ignores a path's case and its last slash, and answers HEAD with the handler of GET.
    """
    methods = (*match.methods, "HEAD") if "GET" in match.methods else match.methods
    loose = replace(match, case_insensitive=True, methods=methods)
    bare = match.path.removesuffix("/")
    variants = [loose]
    matchers = []
    if match.path_kind is TextKind.REGEX:
        variants.append(replace(loose, path=f"(?:{match.path.removesuffix('$')})/?"))
    elif bare and (bare != match.path or match.path_kind is TextKind.EXACT):
        variants.append(replace(loose, path_kind=TextKind.EXACT, path=bare + "/" * (bare == match.path)))
    for variant in variants:
        with suppress(InvalidPattern):  # a pattern at the limit of size has no room for more
            matchers.append(Matcher(variant, OnAmbiguity.HOLDS))
    return matchers


def pre_auth_matcher(match: HttpMatch, guards: Guards) -> Matcher | None:
    """Returns a matcher for `match` without its conditions on headers that an authoriser has yet to set.

    Returns None if `match` has no such conditions.
    """
    vouched = {
        name for guard in guards if isinstance(guard, Authorizer) for name in guard.message.vouched_headers
    }
    others = tuple(header for header in match.headers if header.name not in vouched)
    return None if others == match.headers else Matcher(replace(match, headers=others))
