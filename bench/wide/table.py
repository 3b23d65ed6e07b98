"""Prints the cases, with the dearest first."""

from typing import Any

from .. import report
from .run import GROWTH, IDLE

Json = dict[str, Any]

STEEP = 1.5 * GROWTH  # a case that grows by more outgrows its work
NOISE_S = 0.1  # of CPU time; the growth of a smaller figure says nothing


def markdown(found: Json) -> str:
    (few, small), (many, large) = found.items()
    titles = sorted(large.keys() - {IDLE}, key=lambda title: -_cpu_s(large[title]))
    rows = (
        (f"`{title}`", *_cells(small[title]), *_cells(large[title]), _growth(small[title], large[title]))
        for title in titles
    )
    columns = [
        f"{int(size):,} services: {figure}" if figure == "wall ms" else figure
        for size in (few, many)
        for figure in ("wall ms", "command's CPU", "server's CPU")
    ]
    shares = (f"{side[IDLE]['server_s'] / side[IDLE]['wall_s']:.0%}" for side in (small, large))
    failures = (
        f"`{title}` failed with {size} services: {figures['failure']}"
        for size, side in found.items()
        for title, figures in side.items()
        if figures["failure"]
    )
    upkeep = f"The server's CPU includes its upkeep during the wall time: {' and '.join(shares)} of a core."
    return "\n".join([report.table(("", *columns, "growth"), rows), "", upkeep, *failures])


def _cpu_s(figures: Json) -> float:
    return float(figures["command_s"] + figures["server_s"])


def _cells(figures: Json) -> list[str]:
    return [f"{figures[name] * 1000:,.0f}" for name in ("wall_s", "command_s", "server_s")]


def _growth(small: Json, large: Json) -> str:
    """That of the command's CPU or the server's, whichever grows more."""
    factors: list[float] = [
        large[name] / small[name]
        for name in ("command_s", "server_s")
        if large[name] >= NOISE_S and small[name]
    ]
    if not factors or small["failure"] or large["failure"]:
        return ""
    return f"{max(factors):.0f}×" + ", steep" * (max(factors) > STEEP)
