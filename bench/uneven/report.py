"""The figures of the scenes as tables, with Weft's ratios to Envoy."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from ..report import table
from ..results import Json
from .scenes import LONG_REQUESTS, OVERLOAD, SLOW_INSTANCE, VARIANTS, Scene, Variant

SIDES = {
    "direct": "round robin",
    "envoy": "Envoy, least request",
    "envoy-best": "Envoy, best",
    "weft": "Weft",
    "one-queue": "one queue",
}
_ENVOYS = ("envoy", "envoy-best")


class _Row(NamedTuple):
    scene: Scene
    title: str
    key: str

    @property
    def is_time(self) -> bool:
        return self.key.endswith("_ms")


_ROWS = (
    _Row(SLOW_INSTANCE, "slow instance: mean, ms", "mean_ms"),
    _Row(SLOW_INSTANCE, "the same: p99, ms", "p99_ms"),
    _Row(SLOW_INSTANCE, "the same: failed calls", "failed_share"),
    _Row(LONG_REQUESTS, "long requests: mean of the quick ones, ms", "mean_ms"),
    _Row(LONG_REQUESTS, "the same: p99, ms", "p99_ms"),
    _Row(LONG_REQUESTS, "the same: failed calls", "failed_share"),
    _Row(OVERLOAD, "{overload}× the capacity: served in time, of the capacity", "capacity_share"),
    _Row(OVERLOAD, "the same: p99 of the served calls, ms", "p99_ms"),
    _Row(OVERLOAD, "the same: refused, of the failed calls", "refused_share"),
    _Row(OVERLOAD, "afterwards: served calls", "afterwards_share"),
)


def of_variant(variant: Variant, found: Json) -> str:
    """The table of the scenes in `found`, and a warning for each one in which the generator was late."""
    columns = (variant.title, *SIDES.values(), "Weft to least request", "Weft to best")
    cells = [
        tuple(_cells(variant, row, found[row.scene.name]["sides"]))
        for row in _ROWS
        if row.scene.name in found
    ]
    warnings = [
        f"In {name}, the generator ran late by {figures['late_p99_ms']} ms (p99). Its figures are unreliable."
        for name, figures in found.items()
        if figures["is_late"]
    ]
    return "\n\n".join([table(columns, cells), *warnings])


def details(found: Json) -> str:
    """For the terminal: how busy the machine was, and why Weft's calls failed."""
    lines = []
    for name, scene in found.items():
        line = f"{name}: machine {scene['busy_share']:.0%} busy, calls {scene['late_p99_ms']} ms late (p99)"
        for key in ("failures", "failures_afterwards"):
            if failures := scene["sides"].get("weft", {}).get(key):
                counts = ", ".join(f"{count} {how}" for how, count in failures.items())
                line += f"; Weft's {key.replace('_', ' ')}: {counts}"
        lines.append(line)
    return "\n".join(lines)


def lateness(found: Json) -> str:
    """Why these figures must not be recorded, or ""."""
    late = [name for name, figures in found.items() if figures["is_late"]]
    return f"the calls of {' and '.join(late)} began late" if late else ""


def markdown(variants: Mapping[str, Json]) -> str:
    """For the terminal."""
    return "\n\n".join(
        f"{of_variant(VARIANTS[name], scenes)}\n\n{details(scenes)}" for name, scenes in variants.items()
    )


def _cells(variant: Variant, row: _Row, sides: Json) -> Iterator[str]:
    values: dict[str, float | None] = {name: sides.get(name, {}).get(row.key) for name in SIDES}
    yield row.title.format(overload=variant.overload)
    for value in values.values():
        yield "" if value is None else f"{value:,.0f}" if row.is_time else _percent(value)
    for name in _ENVOYS:
        ratio = _ratio(values["weft"], values[name])
        yield f"{ratio:.2f}×" if row.is_time and ratio is not None else ""


def _ratio(ours: float | None, theirs: float | None) -> float | None:
    return ours / theirs if ours and theirs else None


def _percent(share: float) -> str:
    return f"{share * 100:.1f} %"
