"""The users whose calls keep failing at one instance, under a hash policy. Sans-IO.

A hash sends each user to one instance, so a user's failures may say more about the user than about the
instance. Hence only a user's first failure counts against the instance. A user who goes on failing there is
moved alone, for a while.
"""

from typing import NamedTuple

from ..config.traffic import EjectionPolicy
from .score import MEMORY_S

USERS_MAX = 256  # for each instance; the one whose last failure is oldest is forgotten first
AWAY_S = 8.0  # how long a user stays away without BaseEjectionTime, before one call tries the instance again


class _Failures(NamedTuple):
    in_a_row: int = 0
    away_until: float = 0.0


class FailingUsers:
    """Knows users by the hashes of their requests. Times are monotonic seconds."""

    __slots__ = ("_users",)

    def __init__(self) -> None:
        self._users: dict[int | None, _Failures] = {}

    def __bool__(self) -> bool:
        return bool(self._users)

    def add_failure(self, user: int | None, policy: EjectionPolicy, now: float) -> bool:
        """Returns False if the user has failed before, and not succeeded since. None is no user."""
        if user is None:
            return True
        in_a_row = self._users.pop(user, _Failures()).in_a_row + 1
        self._users[user] = _Failures(in_a_row, now + min(policy.base_s or AWAY_S, policy.max_s))
        if len(self._users) > USERS_MAX:
            del self._users[next(iter(self._users))]
        return in_a_row == 1

    def add_success(self, user: int | None) -> None:
        self._users.pop(user, None)

    def is_away(self, user: int | None, policy: EjectionPolicy, now: float, is_on_trial: bool) -> bool:
        """Whether the user's calls should go to another instance now. `is_on_trial`: a call is testing it."""
        failures = self._users.get(user, _Failures())
        must_wait = is_on_trial or now < failures.away_until
        return failures.in_a_row >= policy.consecutive_failures and must_wait

    def forget_old(self, now: float) -> None:
        self._users = {
            user: failures for user, failures in self._users.items() if now < failures.away_until + MEMORY_S
        }
