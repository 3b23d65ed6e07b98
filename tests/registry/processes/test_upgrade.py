"""A new leader names the stored denies that older versions read more strictly."""

from typing import Any

import pytest

from registry.catalog.cross_table.entries import set_config_entry
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.processes.upgrade import log_changed_rules
from tests.support.control_plane.catalog import MemoryCatalog, stamp

OTHER = {"Name": "x-team", "Exact": "blue", "Invert": True}
MISSING = {"Name": "x-team", "Present": True, "Invert": True}


def permission(action: str, *headers: Any, **http: Any) -> dict[str, Any]:
    return {"Action": action, "HTTP": {"Header": list(headers), **http}}


def intentions(*permissions: Any) -> dict[str, Any]:
    return {
        "Kind": "service-intentions",
        "Name": "db",
        "Sources": [{"Name": "web", "Permissions": [*permissions]}],
    }


def logged(capsys: pytest.CaptureFixture[str], *permissions: Any) -> str:
    world = MemoryCatalog.set_up()
    world.do(set_config_entry(stamp(), encode_entry(entry_from_json(intentions(*permissions)))))
    log_changed_rules(world.state)
    return capsys.readouterr().out


KEPT = {
    "before it": (permission("deny", MISSING), permission("deny", OTHER)),
    "after it": (permission("deny", OTHER), permission("deny", MISSING)),
    "with more": (permission("deny", OTHER, PathPrefix="/a"), permission("deny", MISSING, PathPrefix="/a")),
    "no Invert": (permission("deny", {"Name": "x-team", "Exact": "blue"}),),
    "Present": (permission("deny", MISSING),),
}


@pytest.mark.parametrize("case", KEPT)
def test_deny_whose_meaning_is_unchanged_is_not_logged(case: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert not logged(capsys, *KEPT[case])


CHANGED = {
    "another action": (permission("deny", OTHER), permission("allow", MISSING)),
    "another path": (permission("deny", OTHER), permission("deny", MISSING, PathPrefix="/a")),
    "another between": (
        permission("deny", OTHER),
        permission("allow", PathPrefix="/"),
        permission("deny", MISSING),
    ),
    "another header": (permission("deny", OTHER), permission("deny", {**MISSING, "Name": "x-b"})),
}


@pytest.mark.parametrize("case", CHANGED)
def test_deny_that_has_become_looser_is_logged(case: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert "web -> db: Permissions[0], x-team" in logged(capsys, *CHANGED[case])


def test_rules_made_more_permissive_by_upgrade_are_logged_in_one_line(
    capsys: pytest.CaptureFixture[str],
) -> None:
    many = [permission("deny", {**OTHER, "Name": f"x-{number}"}) for number in range(25)]
    (line,) = logged(capsys, permission("allow", OTHER), *many).splitlines()
    assert "web -> db: Permissions[1], x-0" in line
    assert "x-19" in line and "x-20" not in line and "more=5" in line
    assert "x-team" not in line
