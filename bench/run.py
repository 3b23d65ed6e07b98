"""One workload through pairs of proxies: starts the sides, measures, and ends every process."""

import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from . import envoy, floor, haproxy, measure, mesh, real, results
from .measure import Rounds, Side
from .pair import Start
from .workloads import Workload

PAIRS: dict[str, Start] = {
    "weft": mesh.start,
    "plain": mesh.start_plain,
    "envoy": envoy.start,
    "haproxy": haproxy.start,
    "floor": floor.start,
}
DIRECT = "direct"  # the side without proxies


def compare(workload: Workload, pairs: Mapping[str, Start], rounds: Rounds, *, direct: bool) -> results.Json:
    """Side -> figures. Raises BenchError."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-bench-")))
        backend, port = real.start_backend(stack, directory, workload.protocol)
        sides: dict[str, Side] = {}
        for name, start in pairs.items():
            (directory / name).mkdir()
            sides[name] = Side.of(name, start(stack, directory / name, port, workload.protocol))
            measure.wait_for_answer(sides[name], workload)
        if direct:
            sides[DIRECT] = Side(DIRECT, port, ())
        return results.compared(measure.in_turns(workload, sides, backend, rounds))
