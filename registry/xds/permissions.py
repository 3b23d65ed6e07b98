"""The requests that one intention allows, as an RBAC permission.

A condition that the data plane cannot evaluate takes the value `in_doubt`: false in a permission that allows,
and true in a permission that denies. Either way, the request is denied.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import groupby

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3.matcher_pb2 import PathMatcher, StringMatcher
from weft.pb.vendor.envoy.v3.rbac_pb2 import Permission
from weft.proxy_rules.paths import AUTHORIZER_PAGES, HIDDEN_SEGMENT

from .conditions import Condition, all_of, any_of, negated
from .context import Context
from .header_copies import BARE_PATH, joined_header_name
from .matching import (
    can_match_grpc,
    can_match_header,
    decoded_path_matcher,
    escape_regex,
    header,
    method_matcher,
    path_matcher,
    regex,
    supports_regex,
    value_matcher,
)
from .tokens import has_token

# Path spellings that can survive Envoy's normalisation, and that an application may read as another path.
_AMBIGUOUS = (
    r"\\",
    r"/\.\.?(?:;|%3[Bb])",  # a dot segment with a parameter
    r"%.?(?:[^0-9A-Fa-f]|$)|%00",
    r"(?i:%(?:2[DE]|3[0-9]|[46][1-9A-F]|[57][0-9A]|5F|7E))",  # an escape of an unreserved character
)
_ESCAPED_SLASH = "(?i:%2F|%5C)"
# Dot segments, and escapes of unreserved characters.
_NOT_NORMAL = r"/\.\.?(?:/|$)", "%(?:2[DE]|3[0-9]|[46][1-9A-F]|[57][0-9A]|5F|7E)"
_LOWER_CASE_ESCAPE = "%.?[a-f]"
_BLANK_AT_AN_END = [
    matcher for blank in " \t" for matcher in (StringMatcher(prefix=blank), StringMatcher(suffix=blank))
]


def allowed_requests(context: Context, subject: str, rule: pb.Intentions.Rule) -> Condition:
    """Returns the condition under which the intention `rule` allows a request. Settings that the data plane
    cannot enforce are recorded in `context`, labelled with `subject`."""
    if not (any(permission.allow for permission in rule.permissions) if rule.permissions else rule.allow):
        return False
    translate = _Translator(context, subject)
    required = [
        translate.match_jwt(requirement, in_doubt=False) for requirement in (context.intentions.jwt, rule.jwt)
    ]
    required.append(_is_no_authorizer_page(context))
    if not rule.permissions:
        return all_of(*required, _has_unambiguous_path(context, rule))
    allowed = translate.permissions(rule.permissions)
    if context.is_envoy and any(
        path_matcher(context.plane, permission.match) for permission in rule.permissions
    ):
        bare = replace(translate, path=_match_bare_path)
        also_bare = all_of(_match_bare_path(StringMatcher(prefix="/")), bare.permissions(rule.permissions))
        allowed = all_of(allowed, any_of(negated(_match_path(StringMatcher(contains=";"))), also_bare))
    return all_of(
        *required, _has_unambiguous_path(context, rule), translate.has_trimmed_values(rule), allowed
    )


def _match_path(path: StringMatcher) -> Permission:
    return Permission(url_path=PathMatcher(path=path))


def _match_bare_path(path: StringMatcher) -> Permission:
    return Permission(header=header(BARE_PATH, path))


def _is_no_authorizer_page(context: Context) -> Condition:
    """Envoy cannot ask an authoriser twice, so it denies what Weft's sidecar would ask about again."""
    check = context.intentions.ext_authz
    if not check.upstream or check.grpc or check.path_prefix:
        return True
    is_plain_read = all_of(
        Permission(header=header(":method", regex("GET|HEAD"))),
        negated(Permission(header=header(":path", StringMatcher(contains="?")))),
        negated(Permission(header=header("upgrade"))),
    )
    return any_of(negated(_match_path(regex(AUTHORIZER_PAGES))), is_plain_read)


def _has_unambiguous_path(context: Context, rule: pb.Intentions.Rule) -> Condition:
    """Returns the condition that the path is unambiguous, so that it cannot evade the intention or an
    authoriser. A proxyless gRPC server uses exact paths and needs no such condition."""
    paths = list(
        filter(None, (path_matcher(context.plane, permission.match) for permission in rule.permissions))
    )
    policy = context.proxy.normalization
    if not (paths or context.intentions.HasField("ext_authz")) or policy.disabled or not context.is_envoy:
        return True
    ambiguous = list(_AMBIGUOUS)
    if policy.keep_path:
        ambiguous += (*_NOT_NORMAL, _LOWER_CASE_ESCAPE)
    if policy.keep_slashes:
        ambiguous.append(HIDDEN_SEGMENT)
        if any(
            not permission.allow and path_matcher(context.plane, permission.match)
            for permission in rule.permissions
        ):
            ambiguous.append("^//")  # URL parsers read `//a/b` as host `a` and path `/b`
    else:
        ambiguous.append("//")
        if policy.escaped_slashes == policy.ESCAPED_SLASHES_UNSPECIFIED:
            ambiguous.append(_ESCAPED_SLASH)
    if any("%" in path.exact + path.prefix + path.safe_regex.regex for path in paths):
        ambiguous.append(_LOWER_CASE_ESCAPE)
    return all_of(_match_path(regex("[!-~]*")), negated(_match_path(regex(f".*(?:{'|'.join(ambiguous)}).*"))))


@dataclass(frozen=True, slots=True)
class _Translator:
    context: Context
    subject: str
    path: Callable[[StringMatcher], Permission] = _match_path

    def permissions(self, permissions: Sequence[pb.Permission]) -> Condition:
        """Returns the condition that the first permission that matches the request is an "allow"."""
        allowed: list[Condition] = []
        denied: list[Condition] = []
        for allows, group in groupby(permissions, lambda permission: permission.allow):
            matches = any_of(
                *(
                    all_of(self.permission(permission), self._matches_none(permission.excepted, permissions))
                    for permission in group
                )
            )
            if allows:
                allowed.append(all_of(matches, negated(any_of(*denied))))
            else:
                denied.append(matches)
        return any_of(*allowed)

    def _matches_none(self, places: Iterable[int], permissions: Sequence[pb.Permission]) -> Condition:
        matches = (self.permission(pb.Permission(match=permissions[at].match)) for at in places)
        return negated(any_of(*matches))

    def has_trimmed_values(self, rule: pb.Intentions.Rule) -> Condition:
        """Returns the condition that no matched header's value begins or ends with a space or tab.
        Applications would trim such values. Weft's sidecar and HTTP/2 refuse them too."""
        names = {
            header_match.name
            for permission in rule.permissions
            for header_match in permission.match.headers
            if not header_match.present
        }
        read = sorted(name for name in names if can_match_header(self.context.plane, name))
        return negated(
            any_of(*(self._match_value(name, matcher) for name in read for matcher in _BLANK_AT_AN_END))
        )

    def permission(self, permission: pb.Permission) -> Condition:
        match = permission.match
        in_doubt = not permission.allow
        if not (self.context.is_envoy or can_match_grpc(match)):
            return False
        has_jwt = self.match_jwt(permission.jwt, in_doubt)
        terms = [has_jwt, *(self._match_header(header_match, in_doubt) for header_match in match.headers)]
        if not supports_regex(self.context.plane, match.path_regex):
            terms.append(self._fail_closed(f"run the pattern {match.path_regex!r}", in_doubt))
        elif path := path_matcher(self.context.plane, match):
            keeps = self.context.proxy.normalization.keep_slashes
            is_strict = in_doubt and self.context.is_envoy
            decoded = decoded_path_matcher(match, keep_slashes=keeps) if is_strict else None
            terms.append(any_of(*map(self.path, filter(None, (path, decoded)))))
        if match.methods and self.context.is_envoy:
            terms.append(Permission(header=method_matcher(match, ignore_case=in_doubt)))
        if match.query:
            terms.append(self._fail_closed("authorize by query parameters", in_doubt))
        return all_of(*terms)

    def match_jwt(self, requirement: pb.JwtRequirement, in_doubt: bool) -> Condition:
        if not requirement.providers:
            return True
        if not self.context.is_envoy:
            return self._fail_closed("verify a JWT", in_doubt)
        return any_of(
            *(
                has_token(provider)
                if self.context.providers.get(provider.name, pb.JwtProvider()).jwks
                else self._fail_closed(f"use the remote key set of {provider.name}", in_doubt)
                for provider in requirement.providers
            )
        )

    def _match_header(self, match: pb.HeaderMatch, in_doubt: bool) -> Condition:
        if not can_match_header(self.context.plane, match.name):
            return self._fail_closed(f"read the header {match.name}", in_doubt)
        if not supports_regex(self.context.plane, match.regex):
            return self._fail_closed(f"run the pattern {match.regex!r}", in_doubt)
        present = Permission(header=header(match.name))
        if match.present:
            return negated(present) if match.invert else present
        value = self._match_any_value(match) if in_doubt != match.invert else self._match_all_values(match)
        return all_of(present, negated(value) if match.invert else value)

    def _match_value(self, name: str, value: StringMatcher) -> Permission:
        """Matches all lines of a header, joined with commas, because an application may read any line."""
        return Permission(header=header(joined_header_name(name) if self.context.is_envoy else name, value))

    def _match_all_values(self, match: pb.HeaderMatch) -> Condition:
        whole = self._match_value(match.name, value_matcher(match))
        if match.exact or match.contains or match.name in ("host", "cookie"):
            return whole
        self._warn_unsupported(f"check each value of {match.name} if it has a comma")
        return all_of(whole, negated(self._match_value(match.name, StringMatcher(contains=","))))

    def _match_any_value(self, match: pb.HeaderMatch) -> Condition:
        name = match.name
        is_host = match.name == "host"
        separator = ";" if name == "cookie" else ","
        if match.regex:
            # The user's regex may have anchors, so it cannot be embedded in a regex for a list of values.
            several = "a port or a trailing dot" if is_host else f"a {separator!r}"
            self._warn_unsupported(f"check each value of {name} if it has {several}")
            single = regex("[^:]*[^:.]" if is_host else f"[^{separator}]*")
            whole = value_matcher(match)
            if is_host:
                whole = regex(f"(?i){whole.safe_regex.regex}")
            return any_of(self._match_value(name, whole), negated(self._match_value(name, single)))
        text = match.exact or match.prefix or match.suffix or match.contains
        before = ".*" if match.suffix or match.contains else rf"(?:.*{separator})?\s*"
        end = r"\.*(?::.*)?" if is_host else rf"\s*(?:{separator}.*)?"
        member = re.sub(", ?", ", ?", escape_regex(text, ignore_case=match.ignore_case or is_host))
        pattern = before + member + (".*" if match.prefix or match.contains else end)
        is_text = self._match_value(name, regex(".*"))  # false for invalid UTF-8, which no regex matches
        return any_of(self._match_value(name, regex(pattern)), negated(is_text))

    def _fail_closed(self, task: str, in_doubt: bool) -> bool:
        self._warn_unsupported(task)
        return in_doubt

    def _warn_unsupported(self, task: str) -> None:
        gap = f"cannot {task}, and denies the calls that depend on it"
        self.context.add_gap(self.subject, gap, denies=True)
