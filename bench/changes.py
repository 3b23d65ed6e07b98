"""This checkout beside an older one: memory, the fleet, the price of a JWT, and the sidecar's CPU time."""

import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import median

from . import features, parts, sections
from .errors import BenchError
from .parts import FLEETS, PARTS, Settings
from .report import ratio, table
from .results import Json
from .workloads import WORKLOADS

USUAL = ("footprint", "sidecar", "features", "fleet")
USUAL_FEATURES = "^JWT, a token per user"
# With five rounds, chance alone puts all of one side above all of the other in one row of 252.
ROUNDS = 5
SECONDS = 2.0


def compile_checkout(checkout: Path) -> None:
    """A plain sidecar beside a compiled one would hide any loss. Raises BenchError."""
    check = "import sys; from sidecar import compiled; sys.exit(compiled.load() or 0)"
    for arguments in (("-m", "sidecar.compiled.build"), ("-c", check)):
        done = subprocess.run([sys.executable, *arguments], cwd=checkout, capture_output=True, text=True)
        if done.returncode:
            raise BenchError(f"the sidecar of {checkout} is not compiled: {done.stderr.strip()[-200:]}")


def compare(names: Sequence[str], settings: Settings, recorded: Mapping[str, Json]) -> dict[str, str]:
    """Prints the tables. `recorded` has figures of this checkout. Returns what failed or got slower."""
    before: Json = {}
    after: Json = dict(recorded)
    failures: dict[str, str] = {}
    for name in names:
        settings.progress(f"== {name}")
        runs = [(after, settings)]
        if PARTS[name].before == "instead":
            runs = [(before, settings), *[(after, replace(settings, before=None))] * (name not in after)]
        for into, how in runs:
            if (figures := parts.attempt(name, how, failures)) is not None:
                into[name] = figures
                settings.progress(f"{'Before' if into is before else 'Now'}:\n{PARTS[name].show(figures)}\n")
    workloads = {name: after[name] for name in names if name in WORKLOADS and name in after}
    settings.progress(markdown(before, {name: after[name] for name in names if name in after}, workloads))
    return failures | {
        name: "it is slower in every round" for name, sides in workloads.items() if is_slower(sides)
    }


def is_slower(sides: Json) -> bool:
    """Whether the best round is worse than the worst round before."""
    return bool(min(sides["weft"]["cpu_us_per_round"]) > max(sides["before"]["cpu_us_per_round"]))


def markdown(before: Json, after: Json, workloads: Json) -> str:
    old = dict(_figures(before))
    new = dict(_figures(after))
    tables = []
    if titles := old | new:
        rows = [(title, old.get(title, "failed"), new.get(title, "failed")) for title in titles]
        tables.append(table(("", "before", "after"), rows))
    if workloads:
        columns = ("CPU of a pair, µs", "before", "after", "after to before", "slower beyond its spread")
        tables.append(table(columns, (_workload(*workload) for workload in workloads.items())))
    return "\n\n".join(tables)


def _workload(name: str, sides: Json) -> tuple[str, ...]:
    rounds = (sides[side]["cpu_us_per_round"] for side in ("before", "weft"))
    cells = (f"{median(samples):,.0f} ({min(samples):,.0f}–{max(samples):,.0f})" for samples in rounds)
    return (
        WORKLOADS[name].shape,
        *cells,
        ratio(sides["before"]["ratios"]),
        "YES" if is_slower(sides) else "no",
    )


def _figures(found: Json) -> Iterator[tuple[str, str]]:
    if "footprint" in found:
        for who, usage in found["footprint"].items():
            yield f"Idle: {who}", f"{usage['mb']:.0f} MB, {usage['cpu']:.1f} % of a core"
    for name in (fleet_name for fleet_name in FLEETS if fleet_name in found):
        for title, figure in sections.FLEET.items():
            yield f"{FLEETS[name]:,} sidecars. {title}", figure.of(found[name])
        yield f"{FLEETS[name]:,} sidecars. Other harm", sections.harm(found[name])
    if found.keys() >= FLEETS.keys():
        small, large = (found[fleet_name]["deploy"]["grpc_bytes"] for fleet_name in FLEETS)
        yield "Deploy: bytes of the large fleet to the small one's", f"{large / small:.1f}×"
    for traffic, prices in found.get("features", {}).items():
        for title, price in prices.items():
            yield f"{features.TRAFFIC.get(traffic, 'REST')}: {title}", features.percent(price)
