"""The UI's modules pass tsc, eslint and prettier."""

import subprocess
from pathlib import Path

import pytest

from tests.support.own_network import outside


@pytest.mark.peer("node", "npm")
def test_types_code_and_formatting():
    with outside():
        result = subprocess.run([Path(__file__).parent / "lint"], capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stdout + result.stderr
