"""A new route that writes needs a step in the simulator, or a reason why it has none."""

from registry.api.routes import ROUTES
from tests.simulation.mesh import kinds  # noqa: F401 - registers the kinds
from tests.simulation.mesh.routes import LEFT_OUT, SENT_BY, declared_by
from tests.simulation.mesh.steps import KINDS


def test_each_writing_route_is_either_drawn_or_left_out_with_a_reason() -> None:
    listed = [route for routes in (declared_by(KINDS), *LEFT_OUT.values()) for route in routes]
    assert sorted(listed) == sorted(f"{route.method} {route.path}" for route in ROUTES if route.is_write)


def test_only_kinds_that_exist_declare_routes() -> None:
    assert {name for names in SENT_BY for name in names.split()} <= KINDS.keys()
