"""A recording keeps what it has measured, and the page says where each table comes from."""

import re
import subprocess
import sys
from dataclasses import replace
from xml.etree import ElementTree

import pytest

from bench import page, recording, sections
from bench.bars import Bar, Chart
from bench.errors import BenchError, Disturbed
from bench.parts import PARTS, Settings
from bench.workloads import HEADLINE
from tests.support.processes import children
from tests.support.sources import PROJECT

ABOUT = {"cpu": "Some CPU", "cores": 2, "python": "3.11.2", "commit": "0123abcd"}
QUIET = Settings(progress=lambda _: None)


def block(file, name) -> str:
    return file.read_text().partition(f"<!-- bench:{name} -->")[2].partition("<!-- /bench")[0]


class Fleets:
    """Stands in for the parts of the fleet's table."""

    def __init__(self, monkeypatch) -> None:
        self.measured, self.errors = [], {}
        monkeypatch.setattr(recording, "RECORDED", ["fleet-500", "fleet-5000"])
        for name in recording.RECORDED:
            monkeypatch.setitem(
                PARTS, name, replace(PARTS[name], measure=lambda _, it=name: self.measure(it))
            )

    def measure(self, name):
        self.measured.append(name)
        if name in self.errors:
            raise self.errors.pop(name)
        return {
            "idle": {"cpu_s": 5, "s": 20, "rss_mb": 1234},
            "deploy": {"grpc_bytes": 3e6, "times": {"deny": 0.1, "revocation": 0.2}, "locks_lost": 2},
            "cold_start": {"times": {"reconnected": 9}, "leases_lost": 7},
        }


@pytest.fixture
def fleets(monkeypatch, tmp_path):
    recording.copy_pages(tmp_path)
    return Fleets(monkeypatch)


def test_a_table_gets_its_figures_picture_and_origin_and_the_rest_stays(fleets, tmp_path) -> None:
    assert recording.record(tmp_path, ABOUT, QUIET) == {}
    new, old = (block(root / page.PAGE, "fleet") for root in (tmp_path, PROJECT))
    assert "| Idle: CPU | 25 % of a core | 25 % of a core |" in new
    assert "| Other harm | 2 locks lost |" in new
    assert "Some CPU, 2 cores; commit 0123abcd" in new
    assert "1,234 MB" in (tmp_path / page.IMAGES / "bench-fleet.svg").read_text()
    assert (tmp_path / page.PAGE).read_text().replace(new, old) == (PROJECT / page.PAGE).read_text()


@pytest.mark.parametrize("error", [Disturbed("busy"), KeyError("busy")])
def test_a_failed_part_keeps_its_table_old_and_is_all_that_the_next_run_measures(
    error, fleets, tmp_path
) -> None:
    fleets.errors["fleet-500"] = error
    assert "busy" in recording.record(tmp_path, ABOUT, QUIET)["fleet-500"]
    assert (tmp_path / page.PAGE).read_text() == (PROJECT / page.PAGE).read_text()
    assert recording.record(tmp_path, ABOUT, QUIET) == {}
    assert fleets.measured == ["fleet-500", "fleet-5000", "fleet-500"]
    assert "0123abcd" in block(tmp_path / page.PAGE, "fleet")


def test_an_interrupted_run_keeps_its_finished_parts(fleets, tmp_path) -> None:
    fleets.errors["fleet-5000"] = KeyboardInterrupt()
    with pytest.raises(KeyboardInterrupt):
        recording.record(tmp_path, ABOUT, QUIET)
    assert list(recording.kept(tmp_path, ABOUT)) == ["fleet-500"]


@pytest.mark.parametrize(
    ("change", "again", "repeated"),
    [({}, (), 0), ({}, ["fleet-500"], 1), ({"commit": "other"}, (), 2), ({"cpu": "other"}, (), 2)],
)
def test_parts_are_kept_only_for_the_same_machine_and_commit(
    change, again, repeated, fleets, tmp_path
) -> None:
    recording.record(tmp_path, ABOUT, QUIET)
    recording.record(tmp_path, ABOUT | change, QUIET, again)
    assert len(fleets.measured) == 2 + repeated


@pytest.mark.parametrize("content", ["{", "[]", "{}"])
def test_a_corrupt_file_of_results_is_refused(content, tmp_path) -> None:
    (file := tmp_path / recording.LATEST).parent.mkdir(parents=True)
    file.write_text(content)
    with pytest.raises(BenchError, match="delete it"):
        recording.kept(tmp_path, ABOUT)


def test_a_page_without_marks_is_refused(tmp_path) -> None:
    (file := tmp_path / "page.md").write_text("nothing here\n")
    with pytest.raises(BenchError, match="restore"):
        page.replace(file, "sidecar", "new")
    assert file.read_text() == "nothing here\n"


def test_the_pages_have_a_place_for_each_section_and_show_each_recorded_part() -> None:
    for file, named in ((page.PAGE, sections.PAGE), (page.README, sections.README)):
        assert re.findall(r"<!-- bench:(\S+)", (PROJECT / file).read_text()) == list(named)
    assert {part for it in sections.PAGE.values() for part in it.parts} == set(recording.RECORDED)


def test_the_readme_rests_on_rounds_of_five_seconds() -> None:
    assert {PARTS[it].method(Settings()) for it in HEADLINE} == {"3 rounds of 5 s"}


@pytest.mark.parametrize(
    ("has_one_scale", "widths"), [(True, [70, 140, 280, 0]), (False, [140, 280, 280, 0])]
)
def test_bars_are_in_proportion_and_words_stay_text(has_one_scale, widths) -> None:
    groups = {"a & b": [Bar("x", 1, "<1>"), Bar("y", 2, "")], "c": [Bar("x", 4, ""), Bar("y", -1, "")]}
    svg = ElementTree.fromstring(Chart("title", "note", groups, has_one_scale).svg())
    assert [int(it.get("width")) for it in svg if it.get("class") == "ours"] == widths
    assert {"a & b", "<1>"} <= {it.text for it in svg}


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.peer("go", "h2load", "haproxy", "nginx", "etcd", "consul")
def test_a_trial_measures_every_part_and_rewrites_every_table(tmp_path) -> None:
    pytest.importorskip("envoy", reason="needs the bench extra")
    before = children()
    subprocess.run([sys.executable, "-m", "bench", f"--trial={tmp_path}"], cwd=PROJECT, check=True)
    assert children() == before
    for name in sections.PAGE:
        assert block(tmp_path / page.PAGE, name) != block(PROJECT / page.PAGE, name)
