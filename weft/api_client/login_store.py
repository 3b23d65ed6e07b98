"""Stores the tokens of `weft login`, one per registry, in a file that only its owner may read."""

import os
from pathlib import Path

import orjson

from ..kernel.errors import ConfigError, EnvironmentProblem

VARIABLE = "WEFT_LOGIN_FILE"
NO_HOME = "/nonexistent"  # the usual home of system users, which never exists


def file() -> Path:
    """Returns the login file's path: $WEFT_LOGIN_FILE, else `weft/login.json` in the XDG state directory."""
    if named := os.environ.get(VARIABLE):
        return Path(named)
    state = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    try:
        return Path(state).expanduser() / "weft" / "login.json"
    except RuntimeError:  # a dynamic user or a container's user may have no home
        return Path(NO_HOME, "weft", "login.json")


def token_for(registry: str) -> str:
    """Returns the token saved for exactly this URL, or "". Raises ConfigError for an unsafe or bad file."""
    return _read_tokens().get(registry, "")


def save_token(registry: str, token: str) -> None:
    """Saves the token for this registry. Raises ConfigError, EnvironmentProblem."""
    _write_tokens(_read_tokens() | {registry: token})


def delete_token(registry: str) -> None:
    """Deletes this registry's saved token. Raises ConfigError, EnvironmentProblem."""
    tokens = _read_tokens()
    if tokens.pop(registry, None) is not None:
        _write_tokens(tokens)


def _read_tokens() -> dict[str, str]:
    from ..kernel.files import read_private

    path = file()
    if not path.exists():
        return {}
    try:
        tokens = orjson.loads(read_private(path, "login"))
    except orjson.JSONDecodeError:
        tokens = None
    if not isinstance(tokens, dict) or not all(isinstance(value, str) for value in tokens.values()):
        raise ConfigError(f"login file {path}: invalid format; remove it and log in again")
    return tokens


def _write_tokens(tokens: dict[str, str]) -> None:
    save(file(), orjson.dumps(tokens))


def save(path: Path, data: bytes) -> None:
    """Writes a private file in the login file's directory. Raises EnvironmentProblem."""
    from ..kernel.files import write_private

    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise EnvironmentProblem(
            f"failed to create {path.parent} ({error.strerror}); set another path in {VARIABLE}"
        ) from error
    write_private(path, data)
