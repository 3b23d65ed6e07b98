"""Strikes each kind of process with each fault, on real processes under load, and prints what it cost."""

import argparse
import contextlib
import shutil
import sys
import tempfile
import time
from fnmatch import fnmatchcase
from pathlib import Path

from tests.faults import machines, report, scenes
from tests.faults.mesh_under_faults import MeshUnderFaults, NotWell, Refused
from tests.faults.promises import CELLS, Cell, Measure, misses


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.faults", description=__doc__)
    names = "such as leader-hung-disk, 'agent-*' or '*-frozen'"
    parser.add_argument("cells", nargs="*", default=["*"], help=names)
    parser.add_argument("--seconds", type=float, help="how long each fault lasts at least")
    parser.add_argument("--logs", type=Path, help="keep the logs here; by default, only a failure keeps them")
    options = parser.parse_args()
    cells: list[Cell] = []
    for name in options.cells:
        found = [it for it in CELLS if fnmatchcase(str(it), name)]
        if not found:
            parser.error(f"no cell matches {name}; there are: {', '.join(map(str, CELLS))}")
        cells += [it for it in found if it not in cells]
    machines.isolate()
    logs = options.logs or Path(tempfile.mkdtemp(prefix="weft-faults-"))
    logs.mkdir(parents=True, exist_ok=True)
    began, results = time.monotonic(), {}
    while left := [it for it in cells if it not in results]:
        results |= run_on_one_mesh(left, options.seconds, logs)
    failed = [cell for cell, measures in results.items() if misses(cell, measures)]
    print(
        f"{report.table(results)}\n\n{len(failed)} of {len(cells)} failed in {time.monotonic() - began:.0f} s"
    )
    if failed or options.logs:
        print(f"the logs are in {logs}")
    else:
        shutil.rmtree(logs)
    return int(bool(failed))


def run_on_one_mesh(cells: list[Cell], seconds: float | None, logs: Path) -> dict[Cell, list[Measure]]:
    """Stops after a cell that does not heal."""
    results = {}
    with contextlib.closing(MeshUnderFaults(logs)) as mesh:
        try:
            mesh.start()
        except (NotWell, Refused) as error:
            sys.exit(f"the mesh did not start: {error}\nthe logs are in {logs}")
        for cell in cells:
            print(time.strftime("%H:%M:%S", time.gmtime()), end=" ", flush=True)  # as in the logs
            try:
                results[cell] = scenes.run_cell(mesh, cell, seconds)
            except (NotWell, Refused) as error:
                results[cell] = [Measure("healed", "unknown", False, f"the cell could not run: {error}")]
            print(report.describe(cell, results[cell]), end="\n\n", flush=True)
            if not all(it.is_kept for it in results[cell] if it.name == "healed"):
                break
    return results


if __name__ == "__main__":
    sys.exit(main())
