"""What lives when the start is over is no longer walked by the collector; what only the start needed goes."""

import gc
import hashlib
import subprocess
import sys
from pathlib import Path

import pytest

from weft.host.memory import clean_mappings, trim_after_startup


@pytest.mark.system
def test_long_lived_objects_are_frozen_out_of_gc() -> None:
    gc.unfreeze()  # what the test run itself has frozen must not count
    keeps = [[number] for number in range(1000)]
    trim_after_startup()
    assert gc.get_freeze_count() >= len(keeps)


HEAD = "7f0000000000-7f0000002000 {} 00000000 fe:00 42 {}\nRss: 8 kB\nAnonymous: {} kB\nSwap: 0 kB\n"


@pytest.mark.parametrize(
    "rights, what, differs, clean",
    [
        ("r-xp", "/usr/lib/libssl.so.3", 0, True),
        ("r--p", "/usr/lib/libssl.so.3 (deleted)", 0, True),
        ("r--p", "/usr/lib/libssl.so.3", 4, False),  # relocated
        ("rw-p", "/usr/lib/libssl.so.3", 0, False),
        ("r--s", "/run/shared", 0, False),
        ("r-xp", "[vdso]", 0, False),
        ("r--p", "", 0, False),
    ],
)
def test_only_clean_file_backed_pages_are_released(rights: str, what: str, differs: int, clean: bool) -> None:
    assert bool(list(clean_mappings(HEAD.format(rights, what, differs)))) is clean


def test_code_still_runs_after_its_pages_are_released() -> None:
    trim_after_startup()
    trim_after_startup()
    assert hashlib.sha256(b"x" * 100_000).hexdigest()[:8] == "d69e6898"


@pytest.mark.skipif(not Path("/proc/self/smaps").exists(), reason="Linux only")
def test_post_startup_cleanup_reduces_rss() -> None:
    script = (
        "import grpc, cryptography.x509, pathlib, weft.host.memory\n"
        "def rss(): return int(pathlib.Path('/proc/self/statm').read_text().split()[1])\n"
        "before = rss(); weft.host.memory.trim_after_startup(); print(before, rss())"
    )
    said = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
    before, after = map(int, said.split())
    assert after < before * 0.9


@pytest.mark.skipif(not Path("/proc/self/smaps").exists(), reason="Linux only")
def test_reallocating_freed_memory_causes_few_page_faults() -> None:
    """Or the kernel clears its pages anew each time."""
    script = (
        "import resource, weft.host.memory\n"
        "weft.host.memory.trim_after_startup()\n"
        "def faults(): return resource.getrusage(resource.RUSAGE_SELF).ru_minflt\n"
        "def reads(): return [bytes(250_000) for _ in range(40)]\n"
        "reads(); before = faults()\n"
        "for _ in range(50): reads()\n"
        "print(faults() - before)"
    )
    said = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
    assert int(said) < 40 * 50
