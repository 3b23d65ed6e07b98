"""The entries of a machine's allowlist (`weft machine`), and their local secrets. Sans-IO.

A local secret is a node-local token, by which the machine's programs use an entry. An entry is the name of a
service, such as `orders`, or a gateway's kind and name, such as `mesh-gateway/edge`.
"""

import hmac
import re

KEY_FILE = "machine.key"
"""The file in the data directory of an agent or a server from which the local secrets are derived."""

REFUSAL_FILE = "secret-refused"
"""The file in the runtime directory of an agent or a server whose changes weft-secrets.path watches."""

GATEWAY_KINDS = ("mesh-gateway", "ingress-gateway", "api-gateway", "terminating-gateway")
SIDECAR_SUFFIX = "-sidecar-proxy"  # an entry covers the service's sidecar too
LOCAL_PREFIX = "weft-local:"
_CODE_CHARS = 32  # 128 bits
_WITH_GENERATION = re.compile(r"(.+)@([1-9][0-9]{0,18})")


def gateway_entry(kind: str, name: str) -> str:
    return f"{kind}/{name}"


def split_entry(entry: str) -> tuple[str, str]:
    """Returns the gateway's kind, or "" for a service, and the name."""
    kind, slash, name = entry.partition("/")
    return (kind, name) if slash and kind in GATEWAY_KINDS else ("", entry)


def keyed_code(key: str, purpose: str, text: str) -> str:
    """A code of `text` that only a holder of `key` can compute, and that is of no use for another purpose."""
    return hmac.digest(key.encode(), f"weft {purpose} 1\0{text}".encode(), "sha256").hex()[:_CODE_CHARS]


def subject_of(entry: str, generation: int) -> str:
    """What a local secret is made for. The servers give an entry a new generation when they revoke it."""
    return f"{entry}@{generation}" if generation else entry


def split_subject(subject: str) -> tuple[str, int]:
    match = _WITH_GENERATION.fullmatch(subject)
    return (match[1], int(match[2])) if match else (subject, 0)


def local_secret(key: str, entry: str, generation: int = 0) -> str:
    """The token with which a program runs `entry`. It works only at the agent or server that has `key`."""
    subject = subject_of(entry, generation)
    return f"{LOCAL_PREFIX}{subject}:{keyed_code(key, 'local secret', subject)}"


def claimed_entry(secret: str) -> str:
    """Returns the entry that a local secret names, without verifying it, or "" for any other text."""
    return split_subject(_claimed_subject(secret))[0]


def subject_of_secret(key: str, secret: str) -> str:
    """Returns the subject of a local secret that was derived from `key`, or "" for any other text."""
    subject = _claimed_subject(secret)
    expected = local_secret(key, *split_subject(subject))
    return subject if hmac.compare_digest(expected.encode(), secret.encode()) else ""


def _claimed_subject(secret: str) -> str:
    return secret.removeprefix(LOCAL_PREFIX).rpartition(":")[0] if secret.startswith(LOCAL_PREFIX) else ""
