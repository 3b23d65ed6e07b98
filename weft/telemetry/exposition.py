"""Metrics as text, in Prometheus's format 0.0.4 and in OpenMetrics 1.0. Sans-IO.

The text comes series by series, so that a sidecar can serve calls while it writes a long page.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from itertools import accumulate
from typing import Literal, NamedTuple


class Format(Enum):
    """A text format of the metrics page: Prometheus or OpenMetrics. Each value is its Content-Type."""

    TEXT = "text/plain; version=0.0.4; charset=utf-8"
    OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"


class Exemplar(NamedTuple):
    trace_id: str
    value: float
    unix_s: float


class Histogram(NamedTuple):
    bounds: Sequence[float]
    counts: Sequence[int]  # not cumulative; the last one is above all bounds
    total: float
    exemplars: Mapping[int, Exemplar]  # by position in `counts`


Rows = Iterable[tuple[Sequence[str], float | Histogram]]
"""For each series, the values of its labels and its own value."""
Kind = Literal["counter", "gauge", "histogram", "info"]


class Family(NamedTuple):
    """A metric family. `name` includes `_total` or `_info`. `help` is one line without quote or backslash."""

    name: str
    kind: Kind
    help: str
    labels: Sequence[str]
    rows: Rows


def single_metric(name: str, kind: Kind, text: str, value: float) -> Family:
    return Family(name, kind, text, (), [((), value)])


def negotiate(accept: str) -> Format:
    """OpenMetrics if the Accept header ranks it no lower than plain text (RFC 9110 section 12.5.1)."""
    weights = {"application/openmetrics-text": 0.0, "text/plain": 0.0}
    for offer in accept.lower().split(","):
        media, *parameters = (part.strip() for part in offer.split(";"))
        if media in weights:
            weights[media] = max(weights[media], _q_value(parameters))
    openmetrics, text = weights.values()
    return Format.OPENMETRICS if openmetrics and openmetrics >= text else Format.TEXT


def _q_value(parameters: list[str]) -> float:
    try:
        return next((float(parameter[2:]) for parameter in parameters if parameter.startswith("q=")), 1.0)
    except ValueError:
        return 0.0


def write(families: Iterable[Family], form: Format = Format.TEXT, *, floats: bool = False) -> Iterator[str]:
    """Yields the page in whole lines. Only OpenMetrics shows exemplars. `floats` writes 1 as 1.0."""
    for family in families:
        yield _format_header(family, form)
        for values, value in family.rows:
            named = sorted(zip(family.labels, values, strict=True))
            labels = [f'{name}="{_escape_label(text)}"' for name, text in named]
            if isinstance(value, Histogram):
                yield "".join(_format_histogram(family.name, labels, value, form))
            else:
                yield f"{_format_series(family.name, labels)} {float(value) if floats else value}\n"
    if form is Format.OPENMETRICS:
        yield "# EOF\n"


def _format_header(family: Family, form: Format) -> str:
    name = family.name
    kind = family.kind
    if form is Format.OPENMETRICS:
        name = name.removesuffix({"counter": "_total", "info": "_info"}.get(kind, ""))
    elif kind == "info":
        kind = "gauge"
    return f"# HELP {name} {family.help}\n# TYPE {name} {kind}\n"


def _format_histogram(name: str, labels: list[str], value: Histogram, form: Format) -> Iterator[str]:
    exemplars = value.exemplars if form is Format.OPENMETRICS else {}
    start = f"{name}_bucket{{{','.join((*labels, 'le='))}"
    for at, (bound, count) in enumerate(zip((*value.bounds, "+Inf"), accumulate(value.counts), strict=True)):
        sample = exemplars.get(at)
        exemplar = f' # {{trace_id="{sample.trace_id}"}} {sample.value} {sample.unix_s:.3f}' if sample else ""
        yield f'{start}"{bound}"}} {count}.0{exemplar}\n'
    yield f"{_format_series(f'{name}_count', labels)} {sum(value.counts)}.0\n"
    yield f"{_format_series(f'{name}_sum', labels)} {value.total}\n"


def _format_series(name: str, labels: list[str]) -> str:
    return f"{name}{{{','.join(labels)}}}" if labels else name


def _escape_label(text: str) -> str:
    return text.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")
