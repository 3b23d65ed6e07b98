"""The rules pass their tests, and the files that Grafana reads are current and fit together."""

import json
import re
import subprocess

import pytest
import yaml

from monitoring import dashboards, outcomes
from tests.support.plugins import external_programs
from tests.support.sources import PROJECT
from tests.tidy.test_docs import parse
from weft.kernel.outcomes import UNANSWERED_SHARE_MAX

RULES, TESTS = (PROJECT / "monitoring/prometheus" / it for it in ("rules.yml", "rules_test.yml"))


@pytest.mark.peer("promtool")
def test_alert_rules_pass_promtool_tests():
    subprocess.run([external_programs.require("promtool"), "test", "rules", TESTS], check=True, timeout=120)


def test_every_alert_has_a_test_and_a_row_in_the_manual():
    alerts = set(re.findall(r"alert: (\w+)", RULES.read_text()))
    assert alerts == set(re.findall(r"alertname: (\w+)", TESTS.read_text()))
    assert alerts == set(re.findall(r"`(Weft\w+)`", (PROJECT / "docs/operating/alerts.md").read_text()))


def test_alert_rules_and_graph_use_same_failure_definition():
    selectors = re.findall(r'weft_requests_total{direction="outbound", (.*?)}', RULES.read_text())
    assert selectors == [*outcomes.FAILED, *outcomes.UNANSWERED]
    assert f"> {UNANSWERED_SHARE_MAX} * " in RULES.read_text()


def test_committed_dashboards_match_generator_output():
    found = {it: it.read_text() for it in dashboards.FOLDER.iterdir()}
    assert found == dashboards.files(), "run python -m monitoring.dashboards"


@pytest.mark.parametrize("file", sorted(dashboards.FOLDER.iterdir()), ids=lambda it: it.stem)
def test_each_panel_has_its_own_description_whose_commands_exist(file):
    descriptions = [panel["description"] for panel in json.loads(file.read_text())["panels"]]
    assert len(set(descriptions)) == len(descriptions)
    for description in descriptions:
        assert re.fullmatch(r"\S+( \S+){5,}\.", description), "write at least one whole sentence"
        for command in re.findall(r"`(weft .*?)`", description):
            parse(command, complete=False)


def test_compose_mounts_dashboards_at_grafana_provisioning_path():
    folder = PROJECT / "cluster-compose"
    grafana = yaml.safe_load((folder / "compose.grafana.yaml").read_text())["services"]["grafana"]
    mounts = {it.split(":")[1]: (folder / it.split(":")[0]).resolve(strict=True) for it in grafana["volumes"]}
    provided = yaml.safe_load((mounts["/etc/grafana/provisioning/dashboards"] / "weft.yml").read_text())
    assert mounts[provided["providers"][0]["options"]["path"]] == dashboards.FOLDER
