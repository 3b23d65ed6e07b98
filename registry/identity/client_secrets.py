"""Encrypts the client secret of an OIDC auth method before it enters the Raft log. Sans-IO.

The method's configuration holds only a placeholder, so no read can show the secret. The ciphertext is bound
to the settings that decide who receives the secret.
"""

import hmac
from dataclasses import replace

import orjson

from ca.errors import KeyUnusable

from ..acl.secrets import HIDDEN, SecretBox, is_placeholder
from ..catalog.tables.acl_auth_methods import AuthMethod
from ..errors import InvalidCommand
from .login_rules import get_string, method_settings
from .oidc_config import parse_oidc_config

FIELD = "OIDCClientSecret"
SECRET_CHARS_MAX = 2048  # some providers use a JWT as the secret


def seal_client_secret(row: AuthMethod, old: AuthMethod | None, box: SecretBox, nonce: bytes) -> AuthMethod:
    """Returns `row` with its client secret encrypted, and replaced by a placeholder in the configuration.

    If `row` has no secret or only the placeholder, it keeps the secret of `old`. Raises InvalidCommand.
    """
    secret = get_string(method_settings(row), FIELD)
    if not secret or is_placeholder(secret):
        secret = _kept_secret(row, old, box)
    if len(secret) > SECRET_CHARS_MAX or not secret.isprintable():
        raise InvalidCommand(
            f"Config.{FIELD}: must be at most {SECRET_CHARS_MAX} printable characters, without a line break"
        )
    config = orjson.loads(row.config_json)
    config[next((key for key in config if key.lower() == FIELD.lower()), FIELD)] = HIDDEN
    sealed = replace(box.seal(secret, _binding(row), nonce), code=b"")  # no lookup needs it
    return replace(row, config_json=orjson.dumps(config, option=orjson.OPT_SORT_KEYS), client_secret=sealed)


def _kept_secret(row: AuthMethod, old: AuthMethod | None, box: SecretBox) -> str:
    if old is None:
        raise InvalidCommand(f"Config.{FIELD}: must be set for the type oidc; specify the real secret")
    if _binding(row) != _binding(old):
        raise InvalidCommand(
            f"Config.{FIELD}: the stored secret is for another OIDCDiscoveryURL, OIDCDiscoveryCACert or "
            "OIDCClientID; specify the secret again"
        )
    try:
        return open_client_secret(old, box)
    except KeyUnusable as error:
        raise InvalidCommand(str(error)) from None


def open_client_secret(row: AuthMethod, box: SecretBox) -> str:
    """Decrypts the auth method's client secret. Raises KeyUnusable."""
    try:
        return box.open(row.client_secret, _binding(row))
    except KeyUnusable:
        raise KeyUnusable(
            f"auth method {row.name!r}: no operator key decrypts its client secret; set {FIELD} again"
        ) from None


def has_same_secret(row: AuthMethod, other: AuthMethod, box: SecretBox) -> bool:
    """Whether two methods of the type oidc have one client secret. False if no key opens one of them."""
    try:
        secrets = [open_client_secret(method, box).encode() for method in (row, other)]
    except KeyUnusable:
        return False
    return hmac.compare_digest(*secrets)


def _binding(row: AuthMethod) -> str:
    config = parse_oidc_config(row)
    receiver = (config.provider.url, config.provider.ca_pem.strip(), config.client_id)
    return orjson.dumps(("auth method", row.name, *receiver)).decode()
