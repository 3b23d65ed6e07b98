"""How long requests wait for a pool whose instances are all gone. Sans-IO.

A killed sidecar or application is back in about two seconds, and a replacement instance some seconds later.
A request that no application has seen loses nothing by waiting. All requests share one deadline. After it,
new requests fail at once.
"""

import math

# How long requests wait for a sidecar to restart. systemd takes a second (RestartSec=), and the start from
# the cache takes another.
RESTART_WAIT_S = 2.5
# How long requests wait while a service's only instance is replaced. This covers the old instance's drain and
# the start of a new container and application.
REPLACEMENT_WAIT_S = 10.0
# The pause between connection attempts: far longer than a refusal takes, and far shorter than a restart.
PAUSE_S = 0.1


class InstanceWait:
    """The deadline until which one pool's requests wait for an instance. Times are monotonic seconds."""

    __slots__ = ("_app_down_at", "_deadline")

    def __init__(self) -> None:
        self._deadline: float | None = None  # the deadline, or None while an instance seems reachable
        self._app_down_at = -math.inf  # when an instance's application last went down

    def start(self, now: float) -> None:
        if self._deadline is None:
            self._deadline = now + RESTART_WAIT_S

    def expect_replacement(self, now: float) -> None:
        """Starts or extends an unexpired wait. Called if the registry lists no healthy instance."""
        if self._deadline is None or now <= self._deadline:
            self._deadline = now + REPLACEMENT_WAIT_S

    def expect_answer(self, now: float) -> None:
        """Lets requests wait, even after an earlier deadline. Called if an unknown instance is dialled."""
        self._deadline = max(self._deadline or now, now + RESTART_WAIT_S)

    def stop(self) -> None:
        """Called when an instance is reachable again."""
        self._deadline = None

    def can_wait(self, since: float, now: float, *, connected: bool = False) -> bool:
        """Whether a request that began at `since` may wait. `connected` is True if another instance is up."""
        if connected:
            return now < since + RESTART_WAIT_S
        return self._deadline is not None and now < self._deadline

    def on_app_down(self, now: float) -> None:
        self._app_down_at = now

    def can_wait_for_app(self, since: float, now: float) -> bool:
        """Whether a request that began at `since` may wait, if it finds an application down."""
        return now < min(since, self._app_down_at) + RESTART_WAIT_S
