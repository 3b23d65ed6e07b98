"""The settings of an auth method of the type "oidc", with Consul's names. Sans-IO."""

import re
from dataclasses import dataclass
from urllib.parse import urlsplit

from weft.formats.json_fields import require_type

from ..acl.key_set import DISCOVERY_PATH, RemoteKeys
from ..catalog.tables.acl_auth_methods import AuthMethod
from ..errors import InvalidCommand
from .login_rules import JwtConfig, get_string, get_strings, method_settings, parse_jwt_config

ITEMS_MAX = 64  # scopes, ACR values or redirect addresses of one method
REDIRECT_CHARS_MAX = 512  # the state carries the address, and providers limit the length of a state

_WORD = re.compile(r"[!#-\[\]-~]{1,256}")  # RFC 6749, section 3.3
_LOOPBACK_PORT = re.compile(r"\A(http://(?:localhost|127\.0\.0\.1|\[::1\])):[0-9]{1,5}(?=[/?]|\Z)")


@dataclass(frozen=True, slots=True)
class OidcConfig:
    jwt: JwtConfig  # how to verify and map an ID token
    provider: RemoteKeys  # the issuer's URL, and the roots of its certificates
    client_id: str
    redirect_uris: tuple[str, ...]
    scope: str
    acr_values: str
    is_verbose: bool
    declines_pkce: bool

    def allows_redirect(self, uri: str) -> bool:
        """Whether `uri` is one of the allowed redirect URIs.

        The match is exact, except for the port of a loopback address (RFC 8252, section 7.3).
        """
        return _without_loopback_port(uri) in map(_without_loopback_port, self.redirect_uris)


def _without_loopback_port(uri: str) -> str:
    return _LOOPBACK_PORT.sub(r"\1", uri)


def parse_oidc_config(row: AuthMethod) -> OidcConfig:
    """Parses the settings of an OIDC auth method, except its secret, which `client_secrets.py` reads.

    Raises InvalidCommand, naming the field.
    """
    config = method_settings(row)
    for name in ("OIDCDiscoveryURL", "OIDCClientID", "AllowedRedirectURIs"):
        if not config.get(name):
            raise InvalidCommand(f"Config.{name}: must be set for the type oidc")
    if config.get("OIDCClientAssertion"):
        raise InvalidCommand("Config.OIDCClientAssertion: is not supported; use OIDCClientSecret")
    for name in ("VerboseOIDCLogging", "OIDCClientUsePKCE"):
        if config.get(name) is not None:
            require_type(config[name], bool, InvalidCommand, f"Config.{name}:")
    jwt = parse_jwt_config(row)
    assert jwt.remote is not None  # OIDCDiscoveryURL is set
    if jwt.remote.url.rstrip("/").endswith(DISCOVERY_PATH):
        raise InvalidCommand(f"Config.OIDCDiscoveryURL: must be the issuer; remove {DISCOVERY_PATH}")
    scopes = ["openid", *get_strings(config, "OIDCScopes", ITEMS_MAX)]
    return OidcConfig(
        jwt=jwt,
        provider=jwt.remote,
        client_id=get_string(config, "OIDCClientID"),
        redirect_uris=tuple(map(_check_redirect, get_strings(config, "AllowedRedirectURIs", ITEMS_MAX))),
        scope=_join_words("OIDCScopes", scopes),
        acr_values=_join_words("OIDCACRValues", get_strings(config, "OIDCACRValues", ITEMS_MAX)),
        is_verbose=bool(config.get("VerboseOIDCLogging")),
        declines_pkce=config.get("OIDCClientUsePKCE") is False,
    )


def _join_words(name: str, texts: list[str]) -> str:
    words = dict.fromkeys(word for text in texts for word in text.split(" ") if word)
    for word in words:
        if not _WORD.fullmatch(word):
            raise InvalidCommand(f"Config.{name}: {word[:64]!r}: must be printable ASCII, without quotes")
    return " ".join(words)


def _check_redirect(uri: str) -> str:
    try:
        parts = urlsplit(uri)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid or len(uri) > REDIRECT_CHARS_MAX or re.search(r"[^!-~]|[#*]", uri):
        raise InvalidCommand(
            f"Config.AllowedRedirectURIs: {uri[:100]!r}: must be an http:// or https:// URL of at most "
            f"{REDIRECT_CHARS_MAX} characters, without a fragment or a wildcard"
        )
    return uri
