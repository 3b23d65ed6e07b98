"""Verifies the JSON Web Token of a login, and applies the binding rules to its claims. Sans-IO.

Follows RFC 7519 (claims), RFC 7515 and RFC 8725: only public-key algorithms, each with its own type of key,
and never "none". The configuration uses the names of Consul's auth method "jwt".
"""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any

import orjson
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from weft.formats.json_fields import require_type
from weft.identity.jose import (
    ECDSA_BY_CURVE,
    RSA,
    PublicKey,
    legacy_alg_name,
    unverified_header,
    verified_claims,
)
from weft.kernel.durations import InvalidDuration, check_unitless, parse_duration_s
from weft.kernel.errors import UsageError
from weft.kernel.escape import printable
from weft.protocol.audiences import required_audiences

from ..acl.access import Grant
from ..acl.key_set import KEYS_MAX, RemoteKeys, parse_remote_keys, read_pem
from ..acl.rules import parse_rules
from ..acl.templates import validate_identity_name
from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import JWT, OIDC, AuthMethod
from ..catalog.tables.acl_binding_rules import BindingRule
from ..catalog.tables.acl_policies import policy_by_name
from ..catalog.tables.acl_roles import Grants, NodeIdentity, ServiceIdentity, TemplatedPolicy, role_by_name
from ..errors import InvalidCommand
from ..filter.errors import InvalidFilter, StrayCharacter
from ..filter.expression import comparisons, compile_filter
from ..filter.fields import IN
from .login_selectors import CLAIMS, SELECTORS_CACHED_MAX, compile_selector
from .resolve import policy_texts

TOKEN_BYTES_MAX = 64 * 1024  # a token has 1-2 KiB, and about 50 bytes more for each group
MAPPINGS_MAX = 64
LIST_MAX = 1024  # values of one list claim; Active Directory allows a person 1,015 groups
VALUE_CHARS_MAX = 512
LEEWAY_S = 150.0
SKEW_S = 60.0
GOOGLE_ISSUERS = ("https://accounts.google.com", "accounts.google.com")  # Google sends either

ALGORITHMS: Mapping[str, type] = {
    **dict.fromkeys(RSA, rsa.RSAPublicKey),
    **dict.fromkeys(ECDSA_BY_CURVE.values(), ec.EllipticCurvePublicKey),
    "EdDSA": ed25519.Ed25519PublicKey,
}

_COMMON_FIELDS = (
    *("OIDCDiscoveryURL", "OIDCDiscoveryCACert", "BoundAudiences", "JWTSupportedAlgs"),
    *("ClaimMappings", "ListClaimMappings"),
)
_JWT_FIELDS = (
    *("JWTValidationPubKeys", "JWKSURL", "JWKSCACert", "BoundIssuer"),
    *("ExpirationLeeway", "NotBeforeLeeway", "ClockSkewLeeway"),
)
_OIDC_FIELDS = (
    *("OIDCClientID", "OIDCClientSecret", "OIDCClientAssertion", "OIDCClientUsePKCE", "OIDCScopes"),
    *("OIDCACRValues", "AllowedRedirectURIs", "VerboseOIDCLogging"),
)
_SPELLINGS = {name.lower(): name for name in (*_COMMON_FIELDS, *_JWT_FIELDS, *_OIDC_FIELDS)}
_PLACEHOLDER = re.compile(r"\$\{\s*value\.([A-Za-z0-9_]{1,64})\s*\}")


class LoginRefused(UsageError):
    """Expected. The login's JWT is invalid, or no binding rule grants it anything. `details` are
    for the server's log, and not for the caller."""

    def __init__(self, message: str, **details: object) -> None:
        super().__init__(message)
        self.details = details


class NotSigned(LoginRefused):
    """Expected. No known key has signed the token. The provider may have newer keys."""


@dataclass(frozen=True, slots=True)
class JwtConfig:
    """Defines which JWTs an auth method accepts, and which claims it reads."""

    keys: tuple[PublicKey, ...]
    algorithms: tuple[str, ...]
    audiences: tuple[str, ...]  # as written
    issuer: str
    claims: Mapping[str, str]  # maps a claim's name or JSON pointer to its key in `Bearer.value`
    list_claims: Mapping[str, str]
    expiration_leeway_s: float
    not_before_leeway_s: float
    skew_s: float
    remote: RemoteKeys | None = None  # the URL of the keys; if set, `keys` is empty


@dataclass(frozen=True, slots=True)
class Bearer:
    """The verified claims of a login, as the selectors of binding rules see them."""

    value: Mapping[str, str]
    list: Mapping[str, tuple[str, ...]]
    issuer: str = ""
    subject: str = ""
    name: str = ""
    withheld: frozenset[str] = frozenset()  # names such as `list.groups` whose claims were too large to send
    missing: frozenset[str] = frozenset()  # the mapped names whose claims the JWT lacks


def parse_jwt_config(row: AuthMethod) -> JwtConfig:
    """Parses the JWT verification settings of an auth method of any type.

    Raises InvalidCommand, naming the field.
    """
    config = method_settings(row)
    keys, remote = _parse_keys(config)
    return JwtConfig(
        keys=keys,
        algorithms=_parse_algorithms(get_strings(config, "JWTSupportedAlgs", len(ALGORITHMS))),
        audiences=tuple(get_strings(config, "BoundAudiences", KEYS_MAX)),
        issuer=get_string(config, "BoundIssuer") or (remote.url if remote and remote.discovered else ""),
        claims=_parse_mappings(config, "ClaimMappings"),
        list_claims=_parse_mappings(config, "ListClaimMappings"),
        expiration_leeway_s=_parse_leeway(config, "ExpirationLeeway", LEEWAY_S),
        not_before_leeway_s=_parse_leeway(config, "NotBeforeLeeway", LEEWAY_S),
        skew_s=_parse_leeway(config, "ClockSkewLeeway", SKEW_S),
        remote=remote,
    )


def method_settings(row: AuthMethod) -> dict[str, Any]:
    """Returns an auth method's Config with each key in its canonical spelling.

    As in Consul, keys match in any letter case. Raises InvalidCommand for an unknown or repeated key.
    """
    settings: dict[str, Any] = {}
    is_oidc = row.type == OIDC
    for key, value in orjson.loads(row.config_json or b"{}").items():
        name = _SPELLINGS.get(key.lower())
        # Consul's Go client sends the settings of the type jwt too, with empty values.
        if name is None or (is_oidc and value and name in _JWT_FIELDS):
            raise InvalidCommand(
                f"Config.{key[:64]}: unknown setting for the type {OIDC if is_oidc else JWT}"
            )
        if not is_oidc and name in _OIDC_FIELDS:
            raise InvalidCommand(f"Config.{name}: unknown setting for the type jwt; it needs the type oidc")
        if name in settings:
            raise InvalidCommand(f"Config.{name}: is set twice, with different spellings; keep one")
        settings[name] = value
    return settings


def normalize_config(config: Mapping[str, Any]) -> dict[str, Any]:
    """Returns `config` with algorithm names that servers of every version accept. The keys stay as they were
    written, because tools compare them. Raises InvalidCommand."""
    settings = {_SPELLINGS.get(key.lower(), key): value for key, value in config.items()}
    for name in ("ExpirationLeeway", "NotBeforeLeeway", "ClockSkewLeeway"):
        try:
            if isinstance(settings.get(name), int | float):
                check_unitless(settings[name])
        except InvalidDuration as error:
            raise InvalidCommand(f"Config.{name}: {error}") from None
    algorithms = get_strings(settings, "JWTSupportedAlgs", len(ALGORITHMS) + 1)
    names = list(dict.fromkeys(map(legacy_alg_name, algorithms)))
    return {
        key: names if names and key.lower() == "jwtsupportedalgs" else value for key, value in config.items()
    }


def get_string(config: Mapping[str, Any], name: str) -> str:
    return require_type(config.get(name) or "", str, InvalidCommand, f"Config.{name}:")


def get_strings(config: Mapping[str, Any], name: str, maximum: int) -> list[str]:
    value = config.get(name) or []
    if (
        not isinstance(value, list)
        or len(value) > maximum
        or not all(isinstance(item, str) for item in value)
    ):
        raise InvalidCommand(f"Config.{name}: must be a list of at most {maximum} strings")
    return value


def _parse_mappings(config: Mapping[str, Any], name: str) -> dict[str, str]:
    value = config.get(name) or {}
    if not isinstance(value, dict) or len(value) > MAPPINGS_MAX:
        raise InvalidCommand(f"Config.{name}: must be an object of at most {MAPPINGS_MAX} claims")
    for claim, target in value.items():
        if not isinstance(target, str) or not re.fullmatch(r"[A-Za-z0-9_]{1,64}", target):
            raise InvalidCommand(f"Config.{name}.{claim[:64]}: must be a name of letters, digits and '_'")
    return value


def _parse_leeway(config: Mapping[str, Any], name: str, default_s: float) -> float:
    """Reads a leeway in seconds. As in Consul, 0 means the default, and a negative value means none."""
    value = config.get(name) or 0
    try:
        seconds = parse_duration_s(value) if isinstance(value, str) else value / 10**9
    except InvalidDuration, TypeError:
        raise InvalidCommand(f"Config.{name}: must be a duration such as 30s") from None
    if not -86_400 <= seconds <= 86_400:
        raise InvalidCommand(f"Config.{name}: must be at most 24h")
    return default_s if seconds == 0 else max(0.0, float(seconds))


def _parse_keys(config: Mapping[str, Any]) -> tuple[tuple[PublicKey, ...], RemoteKeys | None]:
    texts = get_strings(config, "JWTValidationPubKeys", KEYS_MAX)
    urls = {name: get_string(config, name) for name in ("JWKSURL", "OIDCDiscoveryURL")}
    if sum(map(bool, (texts, *urls.values()))) != 1:
        raise InvalidCommand(
            "Config: exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set"
        )
    for url, certificate in (("JWKSURL", "JWKSCACert"), ("OIDCDiscoveryURL", "OIDCDiscoveryCACert")):
        if get_string(config, certificate) and not urls[url]:
            raise InvalidCommand(f"Config.{certificate}: requires {url}")
    if texts:
        where = "Config.JWTValidationPubKeys[{}]"
        return tuple(read_pem(text, where.format(at)) for at, text in enumerate(texts)), None
    if urls["JWKSURL"]:
        return (), parse_remote_keys(urls["JWKSURL"], get_string(config, "JWKSCACert"), discovered=False)
    ca_pem = get_string(config, "OIDCDiscoveryCACert")
    return (), parse_remote_keys(urls["OIDCDiscoveryURL"], ca_pem, discovered=True)


def _parse_algorithms(names: list[str]) -> tuple[str, ...]:
    for name in names:
        if name not in ALGORITHMS:
            raise InvalidCommand(
                f"Config.JWTSupportedAlgs: {name[:20]!r}: must be one of {', '.join(ALGORITHMS)}"
            )
    return tuple(names) or ("RS256",)


def verify_claims(token: str, config: JwtConfig, now_s: float) -> dict[str, Any]:
    """Verifies the token at `now_s` (Unix seconds), and returns its claims. Raises LoginRefused."""
    if len(token) > TOKEN_BYTES_MAX:
        raise LoginRefused(f"the bearer token is too long: the limit is {TOKEN_BYTES_MAX} bytes")
    claims = _verify_signature(token, config)
    _check_times(claims, config, now_s)
    if config.issuer in GOOGLE_ISSUERS and claims.get("iss") in GOOGLE_ISSUERS:
        claims["iss"] = config.issuer  # or a revocation would take one person for two
    if config.issuer and claims.get("iss") != config.issuer:
        raise LoginRefused("the bearer token is from another issuer")
    audiences = set(_claim_to_strings(claims.get("aud"), "aud"))
    required = required_audiences(config.audiences)
    if required and audiences.isdisjoint(required):
        raise LoginRefused("the bearer token is for another audience")
    return claims


def map_claims(claims: Mapping[str, Any], config: JwtConfig, *, name: str = "") -> Bearer:
    """Applies the claim mappings, and returns the identity against which binding rules are evaluated.

    `name` is the person's display name. Raises LoginRefused if a mapped claim has the wrong type.
    """
    values, lists = (_mapped_claims(claims, mappings) for mappings in (config.claims, config.list_claims))
    return Bearer(
        {key: _claim_to_string(value, f"for value.{key}") for key, value in values.items()},
        {key: _claim_to_strings(lists.get(key), f"for list.{key}") for key in config.list_claims.values()},
        _sanitize_claim(claims.get("iss")),
        _sanitize_claim(claims.get("sub")),
        name,
        _withheld_names(claims, config),
        frozenset(mapped_names(config)).difference(_qualified_names(values, lists)),
    )


def _withheld_names(claims: Mapping[str, Any], config: JwtConfig) -> frozenset[str]:
    """Returns the mapped names of the claims that the provider says it has, but did not send.

    `_claim_names` lists them (OpenID Connect Core, section 5.6.2). Entra ID uses that for a person in over
    200 groups, and `hasgroups` if the token must fit into a URL.
    """
    listed = claims.get("_claim_names")
    announced = set(listed) if isinstance(listed, dict) else set()
    if claims.get("hasgroups") in (True, "true"):
        announced.add("groups")
    absent = {claim for claim in announced if not claims.get(claim)}
    values = (name for path, name in config.claims.items() if _path_keys(path)[0] in absent)
    lists = (name for path, name in config.list_claims.items() if _path_keys(path)[0] in absent)
    return frozenset(_qualified_names(values, lists))


def lacks_mapped_claim(claims: Mapping[str, Any], config: JwtConfig) -> bool:
    return any(_get_claim(claims, claim) is None for claim in (*config.claims, *config.list_claims))


def _mapped_claims(claims: Mapping[str, Any], mappings: Mapping[str, str]) -> dict[str, Any]:
    return {
        name: value for claim, name in mappings.items() if (value := _get_claim(claims, claim)) is not None
    }


def _sanitize_claim(claim: object) -> str:
    """Returns a claim as printable text of limited length, or "" unless it is a string or an integer.

    OpenID Connect limits a subject to 255 ASCII characters, but other issuers may send anything.
    """
    return printable(str(claim))[:VALUE_CHARS_MAX] if isinstance(claim, str | int) else ""


def _verify_signature(token: str, config: JwtConfig) -> dict[str, Any]:
    """Returns the JWT's claims. Raises LoginRefused unless a configured key has signed it."""
    if (header := unverified_header(token)) is None:
        raise LoginRefused("the bearer token is not a valid JSON Web Token")
    algorithm = str(header.get("alg"))
    name = str(legacy_alg_name(algorithm))
    if name not in config.algorithms:
        raise LoginRefused(f"the bearer token's algorithm {algorithm[:20]!r} is not in JWTSupportedAlgs")
    keys = (key for key in config.keys if isinstance(key, ALGORITHMS[name]))
    if (claims := verified_claims(token, algorithm, keys)) is None:
        raise NotSigned("the bearer token is not signed by a key of this auth method")
    return claims


def _check_times(claims: Mapping[str, Any], config: JwtConfig, now_s: float) -> None:
    """Raises LoginRefused if the JWT has expired or is not valid yet. As in hashicorp/cap, a missing expiry
    is the start time plus a leeway, and a missing start time is the expiry minus a leeway."""
    times = {name: claims[name] for name in ("exp", "nbf", "iat") if claims.get(name) is not None}
    for name, value in times.items():
        if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) < 2**63:
            raise LoginRefused(f"the bearer token's {name} claim must be a number")
    expires = times.pop("exp", None)
    begins = max(times.values(), default=None)
    if expires is None:
        if begins is None:
            raise LoginRefused("the bearer token must have an exp, nbf or iat claim")
        expires = begins + config.expiration_leeway_s
    if now_s >= expires + config.skew_s:
        raise LoginRefused("the bearer token has expired")
    if begins is None and now_s < expires - config.not_before_leeway_s - config.skew_s:
        raise LoginRefused(
            "the bearer token is not valid yet: add an iat or nbf claim, or raise NotBeforeLeeway"
        )
    if begins is not None and now_s < begins - config.skew_s:
        raise LoginRefused("the bearer token is not valid yet")


def _path_keys(path: str) -> list[str]:
    """Returns the keys that lead to a claim, given its name or a JSON pointer (RFC 6901)."""
    if not path.startswith("/"):
        return [path]
    return [part.replace("~1", "/").replace("~0", "~") for part in path[1:].split("/")]


def _get_claim(claims: Any, path: str) -> Any:
    value = claims
    for key in _path_keys(path):
        if isinstance(value, dict):
            value = value.get(key)
        elif isinstance(value, list) and key.isascii() and key.isdigit() and len(key) < 6:
            value = value[int(key)] if int(key) < len(value) else None
        else:
            return None
    return value


def _claim_to_string(value: Any, which: str) -> str:
    text = str(value).lower() if isinstance(value, bool) else str(value)
    if not isinstance(value, str | int | float) or len(text) > VALUE_CHARS_MAX:
        hint = "; map a list in ListClaimMappings" if isinstance(value, list) else ""
        raise LoginRefused(f"the claim {which} must be a short string or a number{hint}")
    return text


def _claim_to_strings(value: Any, which: str) -> tuple[str, ...]:
    if value is None:
        return ()
    if isinstance(value, str):
        return (value,)
    if not isinstance(value, list):
        raise LoginRefused(f"the claim {which} must be a list of strings")
    if len(value) > LIST_MAX:
        raise LoginRefused(
            f"the claim {which} has {len(value)} values, and the limit is {LIST_MAX}; "
            "let the provider send fewer"
        )
    return tuple(_claim_to_string(item, f"{which}[{at}]") for at, item in enumerate(value))


def validate_binding_rule(row: BindingRule) -> None:
    """Raises InvalidCommand if the selector or the bind name is invalid."""
    try:
        compile_filter(row.selector, CLAIMS)
    except InvalidFilter as error:
        hint = '; write a value in double quotes, as in "/ops" in list.groups'
        hint = hint if isinstance(error, StrayCharacter) else ""
        raise InvalidCommand(f"Selector: {error}{hint}") from None
    for text in (row.bind_name, *row.bind_vars.values()):
        if "${" in _PLACEHOLDER.sub("", text):
            raise InvalidCommand("BindName: only ${value.<name>} can be interpolated")


def _qualified_names(values: Iterable[str], lists: Iterable[str]) -> list[str]:
    return [*(f"value.{name}" for name in values), *(f"list.{name}" for name in lists)]


def mapped_names(config: JwtConfig) -> list[str]:
    """Returns the name of each mapped claim as binding rules write it: `value.NAME` or `list.NAME`.

    A name repeats if two claims are mapped to it.
    """
    return _qualified_names(config.claims.values(), config.list_claims.values())


def names_of_claims(config: JwtConfig, claims: Collection[str]) -> set[str]:
    """Returns the names under which binding rules can read any of `claims`, at any depth of the JWT."""
    values = (name for path, name in config.claims.items() if set(_path_keys(path)).intersection(claims))
    lists = (name for path, name in config.list_claims.items() if set(_path_keys(path)).intersection(claims))
    return set(_qualified_names(values, lists))


def names_read(rule: BindingRule) -> set[str]:
    """Returns the names, such as `list.groups`, that the rule's selector or bind name reads."""
    inserted = (
        name for text in (rule.bind_name, *rule.bind_vars.values()) for name in _PLACEHOLDER.findall(text)
    )
    return {*_names_selected(rule.selector), *_qualified_names(inserted, ())}


@lru_cache(SELECTORS_CACHED_MAX)
def _names_selected(selector: str) -> frozenset[str]:
    paths = (  # `name in value` reads a name too
        (*comparison.selector, comparison.value) if comparison.operation == IN else comparison.selector
        for comparison in comparisons(selector)
    )
    return frozenset(".".join(path[:2]) for path in paths if len(path) > 1)


def unmapped_names(rule: BindingRule, config: JwtConfig) -> set[str]:
    """Returns the claim names that the rule reads, but that the auth method does not map.

    A test for the absence of such a name would match every login.
    """
    return names_read(rule).difference(mapped_names(config))


def matching_rules(rules: Iterable[BindingRule], bearer: Bearer) -> list[BindingRule]:
    """Returns the rules whose selectors match. A rule that reads a withheld claim never does, because a
    test of presence would take that claim for absent."""
    claims = {"value": bearer.value, "list": bearer.list, "missing": bearer.missing}
    decidable = (rule for rule in rules if bearer.withheld.isdisjoint(names_read(rule)))
    return [rule for rule in decidable if compile_selector(rule.selector)(claims)]


def apply_binding_rules(
    rules: Collection[BindingRule], bearer: Bearer, state: State, datacenter: str
) -> Grants:
    """Returns the grants of the binding rules that match `bearer`. Raises LoginRefused if there are none."""
    if grants := rule_grants(rules, bearer, state, datacenter):
        _require_denials(rules, bearer, state, datacenter)
        return grants
    read = {name for rule in rules for name in names_read(rule)}
    present = _qualified_names(bearer.value, (name for name, values in bearer.list.items() if values))
    missing = ", ".join(sorted(read.difference(present, bearer.withheld)))
    hint = f"; it has no claim for {missing}" if missing else ""
    if withheld := ", ".join(sorted(read & bearer.withheld)):
        hint += (
            f"; the provider left out {withheld} as too large, so no rule that reads it matches; "
            "let the provider send only the values that the rules need"
        )
    raise LoginRefused(f"no binding rule grants permissions to this bearer token{hint}")


def _require_denials(rules: Collection[BindingRule], bearer: Bearer, state: State, datacenter: str) -> None:
    """Raises LoginRefused if a rule that binds a deny fails only for a missing claim.

    Such a login would otherwise get more rights than one whose claim is empty.
    """
    if not bearer.missing:
        return
    as_empty = replace(bearer, missing=frozenset())
    for rule in matching_rules(rules, as_empty):
        if rule.bind_type not in ("policy", "role") or matching_rules([rule], bearer):
            continue
        grants = rule_grants([rule], as_empty, state, datacenter)
        if grants and has_deny(state, grants, datacenter):
            names = ", ".join(sorted(names_read(rule) & bearer.missing))
            raise LoginRefused(
                f"the bearer token has no claim for {names}, by which binding rule {rule.id} denies; "
                "let the provider send it, or test it with `is empty` in that rule"
            )


def has_deny(state: State, grants: Grants, datacenter: str) -> bool:
    return any(map(_has_deny, policy_texts(state, grants, datacenter)))


def _has_deny(policy_text: str) -> bool:
    rules = parse_rules(policy_text)
    is_in_labelled = any(Grant.DENY in (rule.grant, rule.intentions) for rule in rules.labelled)
    return is_in_labelled or any(grant is Grant.DENY for _, grant in rules.plain)


def rule_grants(rules: Iterable[BindingRule], bearer: Bearer, state: State, datacenter: str) -> Grants | None:
    """Returns the policies, roles and identities that the matching rules grant, or None if there are none.

    Raises LoginRefused or InvalidCommand if the claims give a matching rule no valid name.
    """
    policies: list[str] = []
    roles: list[str] = []
    services: list[ServiceIdentity] = []
    nodes: list[NodeIdentity] = []
    templated: list[TemplatedPolicy] = []
    for rule in matching_rules(rules, bearer):
        name = _interpolate(rule.bind_name, bearer)
        match rule.bind_type:
            case "service":
                services.append(ServiceIdentity(validate_identity_name(name, "BindName")))
            case "node":
                nodes.append(NodeIdentity(validate_identity_name(name, "BindName"), datacenter))
            case "role" if role := role_by_name(state, name):
                roles.append(role.id)
            case "policy" if policy := policy_by_name(state, name):
                policies.append(policy.id)
            case "templated-policy":
                variable = _interpolate(rule.bind_vars.get("Name", rule.bind_vars.get("name", "")), bearer)
                templated.append(TemplatedPolicy(name, variable))
    grants = Grants(
        *(tuple(dict.fromkeys(granted)) for granted in (policies, roles, services, nodes, templated))  # type: ignore[arg-type]
    )
    return None if grants == Grants() else grants


def _interpolate(text: str, bearer: Bearer) -> str:
    def value(gap: re.Match[str]) -> str:
        if gap[1] not in bearer.value:
            raise LoginRefused(f"the bearer token has no claim for value.{gap[1]}")
        return bearer.value[gap[1]]

    return _PLACEHOLDER.sub(value, text)
