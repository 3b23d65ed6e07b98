"""Says whether the reports about a service are complete."""

from dataclasses import dataclass

from weft.protocol.automatic_steps import REQUESTS_MIN


@dataclass(frozen=True, slots=True)
class Coverage:
    """How complete the leader's measurements of a service are for the last seconds."""

    is_connected: bool  # one of the service's sidecars has a stream to a server
    has_losses: bool
    sent: int  # the calls that callers report
    answered: int  # the calls that the service's own sidecars report

    @property
    def gap(self) -> str:
        """Returns why measurements are missing, or "" if they are complete or the service is idle."""
        if self.has_losses:
            return "measurements were lost"
        if not (self.is_connected or self.answered):
            return "no sidecar reports"
        if self.sent >= REQUESTS_MIN and self.answered * 2 < self.sent:
            return f"sidecars report {self.answered} of {self.sent} calls"
        return ""
