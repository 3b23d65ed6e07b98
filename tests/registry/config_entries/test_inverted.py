"""Entries that older versions read in another way: what is listed before an upgrade, and named at a start."""

from typing import Any

import pytest

from registry.catalog.cross_table.entries import set_config_entry
from registry.config_entries.inverted import KINDS, find_affected_matches
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.config_entries.schema import to_document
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


def told(entry: dict[str, Any]) -> list[tuple[str, ...]]:
    """As the API shows it."""
    return [it[2:] for it in find_affected_matches(to_document(entry_from_json(entry)))]


def test_upgrade_check_reports_inverted_header_matches_in_every_entry_kind() -> None:
    match = {"HTTP": {"Header": [OTHER]}}
    fault = {"Name": "f", "Match": match, "Abort": {"HTTPStatus": 503}, "EndsAt": "2026-03-01T10:00:00Z"}
    limit = {"Name": "l", "Match": match, "RequestsPerSecond": 1}
    entries = (
        intentions(permission("deny", OTHER), permission("allow", OTHER)),
        {"Kind": "service-router", "Name": "db", "Routes": [{}, {"Match": match}]},
        {"Kind": "service-faults", "Name": "db", "Faults": [fault]},
        {"Kind": "service-rate-limits", "Name": "db", "Limits": [limit]},
    )  # fmt: skip
    assert tuple(entry["Kind"] for entry in entries) == KINDS
    assert [told(entry) for entry in entries] == [
        [
            ("Sources[0].Permissions[0]", "x-team", "not denied"),
            ("Sources[0].Permissions[1]", "x-team", "not allowed"),
        ],
        [("Routes[1]", "x-team", "passed over")],
        [("Faults[0]", "x-team", "passed over")],
        [("Limits[0]", "x-team", "passed over")],
    ]


KEPT = {
    "before it": (permission("deny", MISSING), permission("deny", OTHER)),
    "after it": (permission("deny", OTHER), permission("deny", MISSING)),
    "with more": (permission("deny", OTHER, PathPrefix="/a"), permission("deny", MISSING, PathPrefix="/a")),
    "no Invert": (permission("deny", {"Name": "x-team", "Exact": "blue"}),),
    "Present": (permission("deny", MISSING),),
}


@pytest.mark.parametrize("case", KEPT)
def test_upgrade_check_skips_rules_whose_meaning_is_unchanged(case: str) -> None:
    assert not told(intentions(*KEPT[case]))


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
def test_upgrade_check_reports_rules_whose_meaning_changes(case: str) -> None:
    assert told(intentions(*CHANGED[case]))[0][2] == "not denied"


def test_rules_made_more_permissive_by_upgrade_are_logged_in_one_line(
    capsys: pytest.CaptureFixture[str],
) -> None:
    world = MemoryCatalog.set_up()
    log_changed_rules(world.state)
    assert capsys.readouterr().out == ""
    many = [permission("deny", {**OTHER, "Name": f"x-{number}"}) for number in range(25)]
    world.do(
        set_config_entry(
            stamp(), encode_entry(entry_from_json(intentions(permission("allow", OTHER), *many)))
        )
    )
    log_changed_rules(world.state)
    (line,) = capsys.readouterr().out.splitlines()
    assert "web -> db: Permissions[1], x-0" in line
    assert "x-19" in line and "x-20" not in line and "more=5" in line
    assert "x-team" not in line
