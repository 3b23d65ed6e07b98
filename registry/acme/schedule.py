"""When a certificate is ordered, for which hosts, and how each result changes its row. Sans-IO.

An order that fails because of some hosts sets those aside, with a pause of their own. So the other hosts are
issued and renewed without them.
"""

import hashlib
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import NamedTuple

from weft.identity.site_certificates import Leaf, parse_leaf

from ..catalog.tables.acme_orders import AcmeOrder
from ..config_entries.acme_certificate import AcmeCertificate

# The pause doubles from two minutes, which gives five orders in the first hour. Let's Encrypt allows a host
# five failed validations an hour.
FIRST_PAUSE_MS = 120_000
PAUSE_MS_MAX = 6 * 3600_000
RETRY_AFTER_MS_MAX = 7 * 24 * 3600_000  # the longest Retry-After that is obeyed

# Fractions of the time that a new certificate has left.
RENEW_AT = 2 / 3
RENEW_SHORT_AT = 1 / 2

SHORT_LIFE_S = 10 * 86400
# Between two requests for renewal information: the limits on Retry-After, and the pause without one
# (RFC 9773, 4.3.2 and 4.3.3).
CHECK_MS_MIN = 60_000
CHECK_MS_MAX = 24 * 3600_000
CHECK_MS = 6 * 3600_000
ERROR_CHARS_MAX = 500
INTERRUPTED = "a restart or a change of leader interrupted the order"


class RenewalInfo(NamedTuple):
    """The result of an ACME renewal information query (RFC 9773). `window` is None if none was given."""

    window: tuple[int, int] | None = None  # in Unix ms
    retry_after_ms: int = 0
    error: str = ""
    is_temporary: bool = False  # of the error


def _order_subject(entry: AcmeCertificate, hosts: Sequence[str]) -> str:
    return " ".join((entry.directory, *hosts))


def _entry_digest(entry: AcmeCertificate) -> str:
    subject = _order_subject(entry, entry.hosts)
    return hashlib.sha256(repr((subject, entry.email, entry.roots, entry.meta)).encode()).hexdigest()


def issued_hosts(entry: AcmeCertificate, row: AcmeOrder) -> set[str]:
    """Returns the current certificate's hosts, or none if `entry`'s ACME server did not issue it."""
    directory, *hosts = row.issued_for.split(" ")
    return set(hosts) if directory == entry.directory else set()


def _is_due(row: AcmeOrder, now_ms: int) -> bool:
    return row.is_leaked or now_ms >= row.renew_ms


def needs_order(entry: AcmeCertificate, row: AcmeOrder, now_ms: int) -> bool:
    return row.issued_for != _order_subject(entry, entry.hosts) or _is_due(row, now_ms)


def hosts_to_order(entry: AcmeCertificate, row: AcmeOrder, now_ms: int) -> list[str]:
    """Returns the hosts to order a certificate for now, or [] if no order is due or a backoff is running.

    Hosts that have failed are left out until their own backoff ends. An edit of the entry ends every backoff.
    A clock that was set back at most doubles it.
    """
    if row.tried_for != _entry_digest(entry):
        return entry.hosts
    if abs(now_ms - row.tried_ms) < row.pause_ms:
        return []
    if abs(now_ms - row.aside_ms) >= row.aside_pause_ms:
        return entry.hosts
    working = [host for host in entry.hosts if host not in row.aside]
    return working if _is_due(row, now_ms) or not issued_hosts(entry, row).issuperset(working) else []


def _backoff_ms(row: AcmeOrder, failures: int) -> int:
    """Returns the wait before the next order. It doubles with each failure, up to a maximum.

    It starts lower if the certificate expires soon after its renewal time, because a private CA's short-lived
    certificate may not outlast the usual wait.
    """
    margin_ms = min(row.not_after_ms - row.renew_ms, FIRST_PAUSE_MS * 8) if row.chain else FIRST_PAUSE_MS * 8
    return min(max(1000, margin_ms // 8) << min(failures, 32), PAUSE_MS_MAX)


def without_failures(row: AcmeOrder) -> AcmeOrder:
    return replace(row, error="", aside=(), aside_error="", aside_attempts=0, aside_ms=0, aside_pause_ms=0)


def mark_started(entry: AcmeCertificate, row: AcmeOrder, now_ms: int) -> AcmeOrder:
    """Returns `row` with a new order attempt marked as running.

    It already sets the backoff, so that the backoff holds even if the order's result is lost.
    """
    if row.tried_for != _entry_digest(entry):
        row = replace(without_failures(row), error=row.error, attempts=0, tried_for=_entry_digest(entry))
    pause_ms = _backoff_ms(row, row.attempts)
    return replace(row, tried_ms=now_ms, attempts=row.attempts + 1, pause_ms=pause_ms, is_running=True)


def _sanitize_error(error: str) -> str:
    return "".join(character if character.isprintable() else " " for character in error[:ERROR_CHARS_MAX])


def mark_failed(row: AcmeOrder, error: str, asked_ms: int, now_ms: int) -> AcmeOrder:
    """Returns `row` with the order marked as failed, and the backoff starting now.

    `asked_ms` is the ACME server's Retry-After, which can lengthen the backoff.
    """
    pause_ms = max(row.pause_ms, min(asked_ms, RETRY_AFTER_MS_MAX))
    return replace(row, error=_sanitize_error(error), tried_ms=now_ms, pause_ms=pause_ms, is_running=False)


def mark_interrupted(entry: AcmeCertificate, row: AcmeOrder) -> AcmeOrder:
    """Returns `row` with its order ended. The order was marked as running, but the leader is not running it.

    Only a first attempt is repeated at once, so that a crash loop keeps its backoff. A forced renewal or an
    edit that came meanwhile does not count as failed.
    """
    if row.attempts <= 1 or row.tried_for != _entry_digest(entry):
        return replace(row, pause_ms=0, is_running=False)
    return replace(row, error=INTERRUPTED, is_running=False)


def hosts_to_exclude(
    entry: AcmeCertificate, row: AcmeOrder, hosts: Sequence[str], blamed: Collection[str]
) -> set[str]:
    """Returns the hosts to leave out of the next order after a failed one, or none if that would be all.

    They are the hosts that the ACME server blamed or, if it blamed none, those that the current certificate
    lacks.
    """
    suspects = set(hosts).intersection(blamed) or set(hosts) - issued_hosts(entry, row)
    return suspects if len(suspects) < len(hosts) else set()


def exclude_hosts(
    row: AcmeOrder, hosts: Sequence[str], suspects: Collection[str], error: str, asked_ms: int, now_ms: int
) -> AcmeOrder:
    """Returns `row` after a failed order, with `suspects` left out of orders until their own backoff ends.

    The failure counts only against these hosts, so an order for the other hosts may follow at once.
    `asked_ms` is the ACME server's Retry-After.
    """
    earlier = [host for host in row.aside if host not in hosts]
    left_ms = row.aside_pause_ms - abs(now_ms - row.aside_ms) if earlier else 0
    row = replace(
        row,
        aside=tuple(sorted({*earlier, *suspects})),
        aside_error=_sanitize_error(error),
        aside_ms=now_ms,
        aside_pause_ms=max(_backoff_ms(row, row.aside_attempts), min(asked_ms, RETRY_AFTER_MS_MAX), left_ms),
        aside_attempts=row.aside_attempts + 1,
    )
    return replace(row, error="", attempts=max(0, row.attempts - 1), pause_ms=0, is_running=False)


def _default_renewal_ms(leaf: Leaf, issued_ms: int) -> int:
    """Returns when to renew, in Unix ms, if the ACME server suggests no time.

    That is after two thirds of the validity that is left at issuance, or half for a short-lived certificate.
    A lifetime includes its last second (RFC 5280, 4.1.2.5).
    """
    start_ms = max(issued_ms, leaf.not_before * 1000)
    share = RENEW_SHORT_AT if leaf.life_s + 1 < SHORT_LIFE_S else RENEW_AT
    return int(start_ms + (leaf.not_after * 1000 - start_ms) * share)


def mark_issued(
    entry: AcmeCertificate, row: AcmeOrder, hosts: Sequence[str], chain: str, sealed_key: str, now_ms: int
) -> AcmeOrder:
    leaf = parse_leaf(chain)
    subject = _order_subject(entry, hosts)
    is_early = now_ms - row.issued_ms < (row.not_after_ms - row.issued_ms) // 10
    is_repeated = is_early and subject == row.issued_for and not row.is_leaked
    row = replace(
        (row if len(hosts) < len(entry.hosts) else without_failures(row)).without_renewal_info(),
        chain=chain,
        private_key=sealed_key,
        issued_for=subject,
        issued_ms=now_ms,
        renew_ms=_default_renewal_ms(leaf, now_ms),
        not_after_ms=int(leaf.not_after * 1000),
        early_renewals=row.early_renewals + 1 if is_repeated else 0,
    )
    return replace(row, attempts=0, pause_ms=0, is_running=False, error="", is_leaked=False)


def needs_renewal_info(entry: AcmeCertificate, row: AcmeOrder, now_ms: int) -> bool:
    """Whether it is time to ask the ACME server when to renew the certificate.

    False while an order runs, and for a certificate that has expired (RFC 9773, 4.3).
    """
    is_issued = bool(issued_hosts(entry, row))
    is_current = is_issued and now_ms < row.not_after_ms and not row.is_running_at(now_ms)
    return is_current and abs(now_ms - row.checked_ms) >= row.check_pause_ms


def apply_renewal_info(row: AcmeOrder, advice: RenewalInfo, chance: float, now_ms: int) -> AcmeOrder:
    """Returns `row` updated with the ACME server's renewal information, and with the time of the next query.

    A new window moves the renewal to a random time within it (RFC 9773, 4.2). `chance` is a random number
    from 0 to 1.
    """
    tenth_ms = int(parse_leaf(row.chain).life_s * 100)
    least_ms = min(CHECK_MS_MIN, max(1000, tenth_ms))
    if advice.is_temporary:
        pause_ms = max(min(least_ms << min(row.check_failures, 32), CHECK_MS), advice.retry_after_ms)
    else:
        has_retry_after = advice.window and advice.retry_after_ms
        pause_ms = max(least_ms, advice.retry_after_ms) if has_retry_after else CHECK_MS
    failures = row.check_failures + 1 if advice.is_temporary else 0
    row = replace(row, checked_ms=now_ms, check_pause_ms=min(pause_ms, CHECK_MS_MAX), check_failures=failures)
    if advice.window is None or advice.window == (row.window_start_ms, row.window_end_ms):
        return row
    start_ms, end_ms = advice.window
    # An authority that wants each new certificate renewed at once must not cause a loop of orders.
    brake_ms = min(FIRST_PAUSE_MS << min(row.early_renewals, 32), tenth_ms) if row.early_renewals else 0
    chosen_ms = max(int(start_ms + (end_ms - start_ms) * chance), row.issued_ms + brake_ms)
    renew_ms = min(chosen_ms, row.not_after_ms - tenth_ms)  # leaves time for retries
    return replace(row, renew_ms=renew_ms, window_start_ms=start_ms, window_end_ms=end_ms)
