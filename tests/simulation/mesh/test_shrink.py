from types import SimpleNamespace

from tests.simulation.mesh.shrink import shrink


def test_shrinking_keeps_only_the_steps_that_break_the_same_invariant():
    def run(plan):
        invariant = "access" if {3, 12} <= set(plan) else "calls" if 12 in plan else ""
        return SimpleNamespace(invariant=invariant, taken=plan)

    assert shrink(run(list(range(16))), run).taken == [3, 12]
