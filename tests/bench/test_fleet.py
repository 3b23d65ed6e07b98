"""The fleet's benchmark at its smallest size."""

import json
import subprocess
import sys

import pytest

from bench.fleet.run import markdown
from tests.support.sources import PROJECT


@pytest.mark.long
def test_deploy_reaches_every_sidecar_without_errors():
    command = [sys.executable, "-m", "bench.fleet", "--instances=80", "--servers=1", "flap", "deploy"]
    lines = subprocess.check_output(command, cwd=PROJECT, text=True, timeout=400).splitlines()
    results = {name: json.loads(it) for name, it in (line.split(" ", 1) for line in lines)}
    assert results["deploy"]["proxies"] == [82]
    assert markdown({"80 on 1": results}).count("| none |") == 2
