"""The state of each service: the worst of its checks and of the calls to it."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from ..measurements.flows import Flow, Pair, Steps
from ..measurements.verdict import Health
from .traffic_view import TrafficView


@dataclass(slots=True)
class ServiceState:
    instances: int
    passing: int
    health: Health = Health.IDLE
    inbound: list[Flow] = field(default_factory=list)
    worst: Flow | None = None  # the calls that make it sick

    def why(self, view: TrafficView) -> str:
        if self.worst is not None:
            return f"from {self.worst.source}: {view.verdict(self.worst, self.health)['Why']}"
        if not self.instances:
            return "no instance is known"
        return f"{self.passing} of {self.instances} instances pass their checks"


def judged(
    view: TrafficView, names: Iterable[str], flows: Iterable[Flow]
) -> Steps[tuple[dict[str, ServiceState], dict[Pair, Health]]]:
    """The states of these services, and of the flows to them."""
    services, calls = {}, {}
    for name in names:
        service = services[name] = ServiceState(*view.instances(name))
        if view.is_live and service.passing < service.instances:  # the history holds no checks
            service.health = Health.DEGRADED if service.passing else Health.DOWN
        yield
    for flow in flows:
        if (caller := services.get(flow.source)) and caller.health is Health.IDLE:
            caller.health = Health.OK
        if called := services.get(flow.destination):
            health = calls[flow.source, flow.destination] = view.judge.health(flow)
            called.inbound.append(flow)
            if health < called.health:
                called.health, called.worst = health, flow if health < Health.OK else None
            yield
    return services, calls
