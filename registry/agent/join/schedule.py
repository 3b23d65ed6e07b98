"""When an agent asks for its next certificate, and how long it waits after a failure. Sans-IO."""

from weft.kernel.backoff import exponential_delay, with_jitter

# Each agent renews at a random moment between these fractions of its certificate's lifetime.
RENEW_FROM = 0.3
RENEW_UNTIL = 0.5

ROOT_SPREAD_S = 30.0
"""When a new root begins to sign, the agents spread their renewals over this time."""

REBALANCE_S = 1200.0
"""The longest that an agent stays with one server. Agents move so that a restarted server gets its share."""

PAUSE_S_MIN = 0.1
PAUSE_S_MAX = 2.0
# Bounds of a lease's handshake timeout. The maximum gets past two dead servers within a new leader's grace.
HANDSHAKE_S_MIN = 1.0
HANDSHAKE_S_MAX = 4.0
RETRY_S_MAX = 60.0
# Bounds of a renewal's timeout. The minimum covers a handshake and a signature, the maximum an election.
TIMEOUT_S_MIN = 1.5
TIMEOUT_S_MAX = 10.0
REFUSED_S = 10.0  # the wait after a server has refused the agent as a member
POLL_INTERVAL_S = 0.5  # how often the agent checks whether its lease is lost
ELECTION_S = 4.0  # time allowed for an election; a server that stays leaderless longer may be cut off
SEARCH_S = 2.0  # the wait between two searches for a server
NO_LEASE_TIMEOUT_S = 15.0  # a server that answers on HTTPS should grant a lease within this time
SLEEP_S_MAX = 2.0  # the longest single sleep, because clocks jump and machines are suspended


def renew_at(not_before_s: float, not_after_s: float, jitter: float) -> float:
    """Returns the time of the renewal, in Unix seconds. `jitter` is a random number in [0, 1)."""
    share = RENEW_FROM + (RENEW_UNTIL - RENEW_FROM) * jitter
    return not_before_s + (not_after_s - not_before_s) * share


def renewal_retry_s(not_after_s: float, now_s: float, jitter: float) -> float:
    """The wait after a failed renewal. Many attempts fit into the certificate's remaining lifetime."""
    return float(max(1.0, min(RETRY_S_MAX, (not_after_s - now_s) / 20)) * (0.5 + jitter / 2))


def renewal_timeout_s(not_after_s: float, now_s: float) -> float:
    """The timeout of one renewal. It leaves time to try other servers before the certificate expires."""
    return max(TIMEOUT_S_MIN, min(TIMEOUT_S_MAX, (not_after_s - now_s) / 5))


def rebalance_after_s(jitter: float) -> float:
    return with_jitter(REBALANCE_S, jitter)


def refusal_backoff_s(jitter: float) -> float:
    return with_jitter(REFUSED_S, jitter)


def recovery_delay_s(is_refused: bool, jitter: float) -> float:
    """The wait between two recovery attempts. A new join token ends the wait."""
    return refusal_backoff_s(jitter) if is_refused else with_jitter(SEARCH_S, jitter)


def failover_delay_s(failures: int, jitter: float) -> float:
    """The wait before trying the next server. It starts short, because a silent node turns critical."""
    return exponential_delay(PAUSE_S_MIN, PAUSE_S_MAX, failures) * jitter


def new_root_delay_s(not_after_s: float, now_s: float, jitter: float) -> float:
    return max(0.0, min(ROOT_SPREAD_S, (not_after_s - now_s) / 10)) * jitter
