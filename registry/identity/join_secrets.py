"""Creates and verifies join tokens' secrets. The servers store only their HMAC under an operator key."""

import hmac
from collections.abc import Callable, Iterator
from dataclasses import replace

from ca.sealing import Keyring
from weft.identity.credential import SECRET_ENTROPY_BYTES, new_secret

from ..acl.secrets import derive_key
from ..catalog.state import State
from ..catalog.tables.cluster_secrets import SECRETS
from ..catalog.tables.join_tokens import JOIN_TOKENS, JoinToken
from ..errors import RetryLater
from .join_text import JoinText, root_pins

ID_BYTES = 8


def secret_hmacs(state: State, keyring: Keyring, secret: str) -> Iterator[bytes]:
    """Yields the secret's HMAC under each operator key, the newest first."""
    if state.cluster is None:
        raise RetryLater("the cluster is not initialised yet; retry later")
    for key in keyring.keys:
        yield hmac.digest(derive_key(key, state.cluster.id, b"weft join code 1"), secret.encode(), "sha256")


def generate_token(
    state: State, keyring: Keyring, draft: JoinToken, roots_pem: str, entropy: Callable[[int], bytes]
) -> tuple[JoinToken, JoinText]:
    """Gives `draft` a new id and secret. Returns the join token to store, and its text. Raises NotReady."""
    text = JoinText(entropy(ID_BYTES).hex(), new_secret(entropy(SECRET_ENTROPY_BYTES)), root_pins(roots_pem))
    coded_by = keyring.keys[0].fingerprint
    code = next(secret_hmacs(state, keyring, text.secret))
    return replace(draft, id=text.id, secret_code=code, coded_by=coded_by), text


def verify_token(state: State, keyring: Keyring, token_id: str, secret: str) -> JoinToken | None:
    """Returns the stored join token, or None if the secret does not match. Raises NotReady."""
    row = state[JOIN_TOKENS].get((token_id,))
    stored = row.secret_code if row else b""
    matches = [hmac.compare_digest(code, stored) for code in secret_hmacs(state, keyring, secret)]
    return row if any(matches) else None


def live_tokens(state: State, keyring: Keyring, now_ms: int) -> Iterator[JoinToken]:
    """Yields the usable join tokens: those that have not expired, and whose operator key still exists."""
    keys = {"", *(key.fingerprint for key in keyring.keys)}
    first = state[SECRETS].first_key
    rows = state[JOIN_TOKENS].values()
    return (row for row in rows if row.expires_ms > now_ms and (row.coded_by or first) in keys)
