"""Builds the programs in tests/interop/consul_api, which use Consul's Go client."""

import subprocess
from pathlib import Path

from tests.support.plugins.own_network import outside
from tests.support.sources import PROJECT


def build_with_consul_api(package: str, folder: Path) -> Path:
    """The path of the program."""
    build = ["go", "build", "-buildvcs=false", "-o", folder / "client", package]
    with outside():
        subprocess.run(build, cwd=PROJECT / "tests/interop/consul_api", check=True, timeout=600)
    return folder / "client"
