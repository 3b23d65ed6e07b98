"""The warnings of a write cost as much as the change, not as much as the stored rules."""

from registry.catalog.tables.intentions import set_intention
from registry.catalog.tree import Tree
from registry.changes.access.compare import access_changes
from tests.support.control_plane.catalog import MemoryCatalog, intention, stamp
from weft.kernel.steps import run_steps


def test_one_new_intention_does_not_scan_the_other_sources(monkeypatch):
    world, scanned, prefix = MemoryCatalog(), [], Tree.prefix
    for number in range(201):
        before = world.state
        world.do(set_intention(stamp(), intention(f"web-{number}", "orders")))

    def counted(tree, head):
        for row in prefix(tree, head):
            scanned.append(row)
            yield row

    monkeypatch.setattr(Tree, "prefix", counted)
    findings = run_steps(access_changes(before, world.state, [("service-intentions", "orders")], False))
    assert [it.subject for it in findings] == ["web-200 → orders"]
    assert len(scanned) < 20
