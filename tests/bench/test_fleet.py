"""The fleet's benchmark at its smallest size."""

import json
import subprocess
import sys

import pytest

from bench.fleet.run import markdown
from tests.support.sources import PROJECT


def run_fleet(*events):
    command = [sys.executable, "-m", "bench.fleet", "--instances=80", "--servers=1", *events]
    lines = subprocess.check_output(command, cwd=PROJECT, text=True, timeout=400).splitlines()
    return {name: json.loads(result) for name, result in (line.split(" ", 1) for line in lines)}


@pytest.mark.long
def test_deploy_reaches_every_sidecar_without_errors():
    results = run_fleet("flap", "deploy")
    assert results["deploy"]["proxies"] == [82]
    assert markdown({"80 on 1": results}).count("| none |") == 2


@pytest.mark.long
def test_fleet_has_a_bad_canary_rolled_back_and_a_good_one_promoted():
    results = run_fleet("bad_canary", "good_canary")
    assert [list(result["times"]) for result in results.values()] == [["rolled back"], ["promoted"]]
