"""Keeps the transparent proxy's nftables rules loaded under `weft run --redirect`.

They live in the process of `weft run` itself (the runner), so that they outlast a proxy.
"""

import time

import structlog

from ..runner.application import Application
from ..runner.events import Events
from .controller import PAUSE_MIN_S, POLL_S, RedirectController

RETRY_DELAY_S = 1.0

log = structlog.get_logger(__name__)


class RunnerRedirect:
    """An application must not run without the rules, so it is frozen meanwhile."""

    def __init__(self, controller: RedirectController) -> None:
        self._controller = controller
        self._due_at = 0.0
        self.problem = ""
        self.is_awaited = True
        self.process_groups = controller.process_groups

    def begin(self, events: Events) -> None:
        if (descriptor := self._controller.feed_descriptor) is not None:
            events.watch(descriptor, self._on_news)

    def _on_news(self) -> None:
        time.sleep(PAUSE_MIN_S)
        if not self.problem:
            self._due_at = 0.0

    def look(self, application: Application) -> float:
        if time.monotonic() >= self._due_at:
            self._update(application)
            self._due_at = time.monotonic() + (RETRY_DELAY_S if self.problem else POLL_S)
        return self._due_at - time.monotonic()

    def _update(self, application: Application) -> None:
        controller = self._controller
        try:
            self.is_awaited = not controller.update() and controller.is_catching
        except Exception as error:
            if not application.is_started:
                raise
            if is_frozen := not controller.is_guarding:
                application.freeze()
            else:
                application.thaw()
            if str(error) != self.problem:
                log.error("redirect failed; retrying", error=str(error), application_frozen=is_frozen)
            self.problem = str(error)
        else:
            self.problem = ""
            application.thaw()
