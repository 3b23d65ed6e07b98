"""`make demo-clusters`, and the checks that the demo relies on. containers/ runs the same story in Docker."""

import contextlib
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.e2e.clusters_demo import DEMO, tell
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

FOLDER = Path(DEMO).parent
LINES_MAX = 10


def processes_in(folder: Path) -> list[str]:
    """Those that have inherited `folder`, or one below it, as their place for temporary files."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if f"TMPDIR={folder}".encode() in (process / "environ").read_bytes():
                found.append(process.name)
    return found


@pytest.mark.peer("curl")
@pytest.mark.long
def test_demo_passes_and_leaks_no_process(tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("demo")
    make = ["make", "-C", str(PROJECT), "--old-file=setup", f"VENV={sys.prefix}"]
    tell([*make, "demo-clusters", "ARGS=--once --cut 1"], folder, steps=8)
    eventually(lambda: not processes_in(folder), "all processes have ended")


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("await 'it answers' ^200 echo 503", "it answers. The last answer was: 503"),
        ("await 'it exists' . ls missing", "not true after 0 s: it exists"),
        ("weft_in() { false; }; east weft members", "the command failed"),
        ("true & CUSTOMER=$!; touch calling; printf '200 a\\n503 \\n' >calls; stop_customer", "saw an error"),
        (
            "for _ in {1..20}; do echo '200 3 orders, says a'; done >calls; await_customer 'new calls' a",
            "new calls",
        ),
    ],
)
def test_failed_check_aborts_demo(tmp_path: Path, script: str, message: str) -> None:
    start = 'set -euo pipefail; WORK=. PATIENCE_S=0; source "$0"'
    command = ["bash", "-c", f"{start}; {script}; proved more", str(FOLDER / "demo" / "checks.sh")]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    assert message in done.stderr
    assert "✓" not in done.stdout


@pytest.mark.parametrize("words", [["--cut"], ["--cut", "1m"], ["--twice"]])
def test_invalid_option_prints_one_line_error(words: list[str]) -> None:
    done = subprocess.run([DEMO, "--processes", *words], capture_output=True, text=True, timeout=60)
    (line,) = done.stderr.splitlines()
    assert (done.returncode, done.stdout) == (1, "")
    assert words[0] in line


def test_only_gateways_share_docker_network_across_clusters() -> None:
    files = [yaml.safe_load((FOLDER / it).read_text()) for it in ("compose.yaml", "compose.grafana.yaml")]
    networks = {name: it["networks"] for file in files for name, it in file["services"].items()}
    assert networks.pop("east-gateway") == ["east", "wan"]
    assert networks.pop("west-gateway") == ["west", "wan"]
    assert networks.pop("laptop") == ["east", "west"]
    assert networks == {name: ["west" if name.startswith("west-") else "east"] for name in networks}


def test_compose_service_definitions_are_short() -> None:
    blocks = (FOLDER / "compose.yaml").read_text().split("\n\n")
    lengths = [len(block.splitlines()) for block in blocks if re.search(r"\brun --service", block)]
    assert len(lengths) == 5
    assert max(lengths) <= LINES_MAX
