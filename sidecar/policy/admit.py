"""Normalises and authorises an inbound request. The switch and `weft explain` share this code. Sans-IO."""

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import NamedTuple

from weft.proxy_rules.headers import CALLER, header_spellings

from ..config.admission import Admission, PathPolicy, UnderscoreAction
from ..h2.block import Block, Head
from ..h2.fields import request_head
from .authorize import Verdict
from .header_edits import without_names
from .match import Matcher
from .normalize import has_underscore, normalize_head, path_variants
from .paths import AmbiguousPath
from .permissions import RequestVerdict, matches_on_path


class RefusalKind(Enum):
    DENIED = "denied"  # 403
    UNPROVEN = "unproven"  # 401: the token is missing or insufficient
    AMBIGUOUS = "ambiguous"  # 400: the request can be read in two ways


class AdmissionResult(NamedTuple):
    """The decision about an inbound request. `refused` is None if the request is allowed.
    `head` is normalised, and goes to the application."""

    head: Head
    refused: RefusalKind | None = None
    reason: str = ""  # explains the decision, for example by naming the intention
    request_verdict: RequestVerdict | None = None


def reserved_headers(admission: Admission) -> frozenset[bytes]:
    """The headers that only the sidecar and its authorisers may give to the application."""
    claims = (provider.forward_header.encode() for provider in admission.providers.values())
    return header_spellings((CALLER, *filter(None, claims), *admission.vouched))


def untrusted_headers(admission: Admission) -> frozenset[bytes]:
    """Returns the headers that rules must ignore in a caller's request, since the caller could forge them.

    They are the reserved headers, except those that carry a JWT, which is verified by its signature.
    """
    return reserved_headers(admission) - {
        at.name.encode() for provider in admission.providers.values() for at in provider.locations
    }


def clean_head(head: Head, names: frozenset[bytes], caller: bytes) -> Head:
    """Returns the head without the headers `names`, and with the identity `caller` unless that is empty."""
    if not names:
        return head
    kept = without_names(head.fields, names)
    return request_head((*kept, (CALLER, caller)) if caller else kept)


def admit_request(
    verdict: Verdict,
    head: Head,
    source: str,
    wall: float,
    paths: PathPolicy,
    strict: bool,
    sent: Block | None = None,
) -> AdmissionResult:
    """Normalises the request, and decides whether the intentions allow it.
    `source` is the caller's authenticated service, and `verdict` the decision about that caller. `wall` is
    Unix seconds. Set `strict` if a rate limit or an injected fault matches on the path. JWTs are read from
    `sent`, the request as it was received, or else from `head`."""
    try:
        read = normalize_request(verdict, head, paths, strict)
    except AmbiguousPath as error:
        if not verdict.allowed:
            return AdmissionResult(head, RefusalKind.DENIED, verdict.reason)
        return AdmissionResult(head, RefusalKind.AMBIGUOUS, str(error))
    if not verdict.allowed:
        return AdmissionResult(read, RefusalKind.DENIED, verdict.reason)
    if verdict.per_request is None:
        return AdmissionResult(read, None, verdict.reason)
    request_verdict = verdict.per_request.authorize(read, source, wall, sent)
    return AdmissionResult(read, refusal_kind(request_verdict), request_verdict.reason, request_verdict)


def refusal_kind(request_verdict: RequestVerdict) -> RefusalKind | None:
    if request_verdict.allowed:
        return None
    return RefusalKind.UNPROVEN if request_verdict.unproven else RefusalKind.DENIED


def normalize_request(verdict: Verdict, head: Head, paths: PathPolicy, strict: bool) -> Head:
    """Returns the normalised request. Raises AmbiguousPath."""
    if paths.underscored is UnderscoreAction.REJECT and has_underscore(head.fields):
        raise AmbiguousPath("a header has '_' in its name")
    strict = strict or (verdict.per_request is not None and verdict.per_request.strict)
    return normalize_head(head, paths, strict=strict)


def depends_on_path(admission: Admission) -> bool:
    matches = [limit.match for limit in admission.limits] + [fault.match for fault in admission.faults]
    return admission.ext_authz is not None or any(map(matches_on_path, matches))


def matching_rules[T](rules: Iterable[tuple[T, Matcher]], head: Head, source: str) -> Sequence[T]:
    heads = path_variants(head)
    return [rule for rule, matcher in rules if any(matcher.matches(variant, source) for variant in heads)]
