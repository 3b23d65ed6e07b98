"""Reads the operator's keys from a file, the environment, or a systemd credential.

Each line holds one key of 32 bytes in base64, or a comment that begins with #. The first key encrypts, and
the others only decrypt. A JSON file in the format of `servers.join` is accepted too.
"""

import base64
import os
from collections.abc import MutableMapping, Sequence
from pathlib import Path

import orjson
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap, aes_key_wrap

from weft.kernel.errors import ConfigError
from weft.kernel.files import read_secret, write_private
from weft.kernel.presence import exists

from .errors import KeyUnusable
from .sealing import OPERATOR_KEY_BYTES, Keyring, OperatorKey

FILE_VARIABLE = "WEFT_CA_KEY_FILE"
VALUE_VARIABLE = "WEFT_CA_KEY"
SYSTEMD_VARIABLE = "CREDENTIALS_DIRECTORY"
SYSTEMD_CREDENTIAL = "weft-ca-key"
KEYS_MAX = 8  # the most keys in one file; a key rotation needs only two
TEXT_BYTES_MAX = 64 * 1024  # the size limit of a key file; a servers.join with a long history has 20 KiB
KEY_FIELD = "OperatorKey"
RETIRED_FIELD = "RetiredOperatorKeys"
_REMEDY = "write 32 random bytes in base64: openssl rand -base64 32"
# Mode bits forbidden on a systemd credential. Group read is allowed, because systemd's ACL shows as that bit.
_GROUP_WRITE_OR_OTHERS = 0o027


def find_keyring(environment: MutableMapping[str, str], file: Path | None = None) -> Keyring | None:
    """Reads the operator's keys from `file`, or else WEFT_CA_KEY_FILE, WEFT_CA_KEY or a systemd credential.

    Removes WEFT_CA_KEY from the environment, so that no child process inherits it. Raises KeyUnusable.
    """
    value = environment.pop(VALUE_VARIABLE, "")
    path = file or Path(environment.get(FILE_VARIABLE, ""))
    if path != Path():
        return read_file(path)
    if value:
        return parse(value, VALUE_VARIABLE)
    credential = Path(environment.get(SYSTEMD_VARIABLE, "")) / SYSTEMD_CREDENTIAL
    if environment.get(SYSTEMD_VARIABLE) and exists(credential):
        return _read(credential, _GROUP_WRITE_OR_OTHERS)
    return None


def read_file(path: Path) -> Keyring:
    """Reads the keys from a file, which must be private to its owner (0600, 0400). Raises KeyUnusable."""
    return _read(path, 0o077)


def generate_file(path: Path) -> Keyring:
    """Generates a key, and writes it to a file of mode 0600. Raises EnvironmentProblem."""
    text = base64.b64encode(os.urandom(OPERATOR_KEY_BYTES)).decode()
    write_private(path, f"{text}\n".encode())
    return parse(text, str(path))


def ephemeral_keyring() -> Keyring:
    return Keyring([OperatorKey(os.urandom(OPERATOR_KEY_BYTES))])


def parse(text: str, where: str) -> Keyring:
    """Parses a key file's text. Raises KeyUnusable, whose message names `where` but quotes no secret."""
    if text.lstrip().startswith("{"):
        return _parse_json(text, where)
    lines = [line.strip() for line in text.splitlines()]
    encoded = [line for line in lines if line and not line.startswith("#")]
    if not 1 <= len(encoded) <= KEYS_MAX:
        raise KeyUnusable(
            f"operator key {where}: contains {len(encoded)} keys, must contain 1 to {KEYS_MAX}; {_REMEDY}"
        )
    try:
        return Keyring([OperatorKey(base64.b64decode(line, validate=True)) for line in encoded])
    except ValueError:
        raise KeyUnusable(f"operator key {where}: is not base64; {_REMEDY}") from None
    except KeyUnusable as error:
        raise KeyUnusable(f"operator key {where}: {str(error).removeprefix('operator key: ')}") from None


def encode_key(key: OperatorKey) -> str:
    return base64.b64encode(key.secret).decode()


def wrap_retired_keys(retired: Sequence[OperatorKey], key: OperatorKey) -> list[str]:
    """Encrypts the retired keys with the current `key` (RFC 3394), so that no file holds them in clear."""
    return [
        base64.b64encode(aes_key_wrap(key.secret, retired_key.secret)).decode() for retired_key in retired
    ]


def _parse_json(text: str, where: str) -> Keyring:
    try:
        body = orjson.loads(text)
        keys = parse(body[KEY_FIELD], where).keys
        retired = (
            aes_key_unwrap(keys[0].secret, base64.b64decode(wrapped))
            for wrapped in body.get(RETIRED_FIELD, ())
        )
        return Keyring(keys, [OperatorKey(secret) for secret in retired])
    except ValueError, KeyError, TypeError, AttributeError, InvalidUnwrap:
        raise KeyUnusable(f"operator key {where}: is damaged; copy the file again") from None


def _read(path: Path, forbidden_mode: int) -> Keyring:
    try:
        return parse(read_secret(path, "operator key", TEXT_BYTES_MAX, forbidden_mode), str(path))
    except ConfigError as error:
        raise KeyUnusable(str(error)) from error
