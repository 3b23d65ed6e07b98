"""Sans-IO. When a certificate is ordered, and how each result changes its row."""

import hashlib
from dataclasses import replace

from ..catalog.tables.acme_orders import AcmeOrder
from ..config_entries.acme_certificate import AcmeCertificate

# The pause doubles from two minutes, which gives five orders in the first hour. Let's Encrypt allows a host
# five failed validations an hour.
FIRST_PAUSE_MS, PAUSE_MS_MAX = 120_000, 6 * 3600_000
ASKED_PAUSE_MS_MAX = 7 * 24 * 3600_000  # the longest Retry-After that is obeyed
RENEW_AT = 2 / 3  # of the time that a new certificate has left
ERROR_CHARS_MAX = 500


def _subject(entry: AcmeCertificate) -> str:
    return " ".join((entry.directory, *entry.hosts))


def _digest(entry: AcmeCertificate) -> str:
    return hashlib.sha256(repr((_subject(entry), entry.email, entry.roots, entry.meta)).encode()).hexdigest()


def is_wanted(entry: AcmeCertificate, row: AcmeOrder, now_ms: int) -> bool:
    return row.issued_for != _subject(entry) or now_ms >= row.renew_ms


def may_try(entry: AcmeCertificate, row: AcmeOrder, now_ms: int) -> bool:
    """An edit of the entry ends the pause. A clock that was set back at most doubles it."""
    return row.tried_for != _digest(entry) or abs(now_ms - row.tried_ms) >= row.pause_ms


def begun(entry: AcmeCertificate, row: AcmeOrder, now_ms: int) -> AcmeOrder:
    """Records the pause first, so that it holds even if the order's result is lost."""
    before = row.attempts if row.tried_for == _digest(entry) else 0
    # A private authority's certificate may not outlast the usual pause.
    first_ms = (
        min(FIRST_PAUSE_MS, max(1000, (row.not_after_ms - row.renew_ms) // 8))
        if row.chain
        else FIRST_PAUSE_MS
    )
    pause_ms = min(first_ms << min(before, 32), PAUSE_MS_MAX)
    return replace(
        row,
        tried_for=_digest(entry),
        tried_ms=now_ms,
        attempts=before + 1,
        pause_ms=pause_ms,
        is_running=True,
    )


def failed(row: AcmeOrder, error: str, asked_ms: int, now_ms: int) -> AcmeOrder:
    """`asked_ms` is the authority's Retry-After."""
    text = "".join(it if it.isprintable() else " " for it in error[:ERROR_CHARS_MAX])
    pause_ms = max(row.pause_ms, min(asked_ms, ASKED_PAUSE_MS_MAX))
    return replace(row, error=text, tried_ms=now_ms, pause_ms=pause_ms, is_running=False)


def issued(
    entry: AcmeCertificate, row: AcmeOrder, chain: str, sealed_key: str, not_after_ms: int, now_ms: int
) -> AcmeOrder:
    renew_ms = now_ms + int((not_after_ms - now_ms) * RENEW_AT)
    row = replace(row, chain=chain, private_key=sealed_key, issued_for=_subject(entry))
    return replace(
        row, renew_ms=renew_ms, not_after_ms=not_after_ms, attempts=0, pause_ms=0, is_running=False, error=""
    )
