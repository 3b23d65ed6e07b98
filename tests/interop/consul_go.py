"""Builds the programs in tests/interop/consul_api, which use Consul's Go client."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.support.plugins.own_network import outside
from tests.support.sources import PROJECT

GO_MINOR_MIN = 26  # as consul_api/go.mod says


def build_with_consul_api(package: str, folder: Path) -> Path:
    """The path of the program. Skips the test if Go is too old."""
    version = subprocess.check_output(["go", "version"], text=True)
    if int(re.search(r"go1\.(\d+)", version)[1]) < GO_MINOR_MIN:
        pytest.skip(f"Consul's client needs Go 1.{GO_MINOR_MIN}")
    build = ["go", "build", "-buildvcs=false", "-o", folder / "client", package]
    with outside():
        subprocess.run(build, cwd=PROJECT / "tests/interop/consul_api", check=True, timeout=600)
    return folder / "client"
