"""The memory cost of a thousand idle connections.

Each connection uses HTTP/2 over mTLS, goes straight to the second proxy, and has made one call.
"""

import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

from . import procfs
from .pair import Pair, Start
from .processes import Child, start_backend
from .results import Json

CONNECTIONS = 1000


def compare(pairs: Mapping[str, Start], progress: Callable[[str], None]) -> Json:
    """Side -> the memory of its second proxy. Raises BenchError."""
    found = {}
    for name, start in pairs.items():
        before, after = _measure(start)
        progress(f"idle connections, {name}: {before:.1f} MB, then {after:.1f} MB")
        kb_each = (after - before) * 1000 / CONNECTIONS
        found[name] = {
            "rss_mb": round(before, 1),
            "holding_mb": round(after, 1),
            "kb_each": round(kb_each, 1),
        }
    return found


def _measure(start: Start) -> tuple[float, float]:
    """RSS of the second proxy in MB after one call, and with all the connections."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-bench-")))
        pair = start(stack, directory, start_backend(stack, directory)[1], "grpc")
        call = [sys.executable, "-m", "bench.generator", f"--port={pair.port}", "--requests=1"]
        call += ["--connections=1", "--streams=1"]
        pair.first.wait_until(
            lambda: not subprocess.run(call, capture_output=True, timeout=30).returncode, "a call succeeded"
        )
        before = procfs.rss_mb(pair.second.pid)
        stack.enter_context(_callers(pair, directory)).hear()
        return before, procfs.rss_mb(pair.second.pid)


def _callers(pair: Pair, directory: Path) -> Child:
    command = [sys.executable, "-m", "bench.idle_callers", "--connections", str(CONNECTIONS)]
    command += ["--port", str(pair.peer_port)]
    command += ["--chain", str(pair.caller.chain), "--key", str(pair.caller.key)]
    return Child("callers", command, directory, talks=True)
