"""The UI's modules pass tsc, eslint and prettier."""

import subprocess
from pathlib import Path

import pytest

from tests.support.plugins.own_network import outside


@pytest.mark.peer("node", "npm")
def test_ui_passes_tsc_eslint_and_prettier():
    with outside():
        result = subprocess.run([Path(__file__).parent / "lint"], capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stdout + result.stderr
