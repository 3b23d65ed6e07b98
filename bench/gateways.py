"""A call through two mesh gateways, beside the direct mTLS call and beside two Envoys that route by SNI.

Every side has the same two Weft sidecars in two peered clusters. Only what stands between them differs.
"""

import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from . import envoy, envoy_config, mesh, results
from .measure import Bench, Side
from .processes import free_port, listening, start_backend
from .results import Json
from .workloads import MIB, WORKLOADS

SIDES = {"direct": "direct mTLS", "weft": "2 Weft gateways", "envoy": "2 Envoy gateways"}
_COLUMNS = (
    *("", "path", "gateways' CPU µs/request", "gateways' CPU ms/MB", "of it in the kernel"),
    *("sidecars' CPU µs/request", "p50 ms", "p99 ms", "requests/s", "gateways' RSS MB"),
)
_SIDECARS = 2  # the first hops of a side; its gateways follow


def measure(
    rounds: int,
    seconds: float,
    progress: Callable[[str], None],
    names: Sequence[str] = tuple(SIDES),
    workloads: Sequence[str] = ("W1", "W2", "W4"),
) -> Json:
    """Workload -> side -> figures. Raises BenchError."""
    found: Json = {}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-bench-")))
        backend, port = start_backend(stack, directory)
        bench = Bench(backend, directory, seconds)
        sides = {name: _side(stack, directory / name, name, port) for name in names}
        for side in sides.values():
            bench.wait_for_answer(side)
        for workload in workloads:
            before = {name: _ticks(side) for name, side in sides.items()}
            samples = bench.rounds(WORKLOADS[workload], sides, rounds, progress)
            found[workload] = {
                name: results.figures(samples[name]) | {"kernel_share": _share(before[name], _ticks(side))}
                for name, side in sides.items()
            }
    return found


def _side(stack: ExitStack, directory: Path, name: str, backend_port: int) -> Side:
    between = stack.enter_context(ExitStack())  # ends last: a gateway waits for the sidecars' connections
    pair, east, west = mesh.start_peered(
        stack, directory, backend_port, "none" if name == "direct" else "local"
    )
    gateways = []
    inside, outside = free_port(), free_port()
    hops = (("east", east, inside, outside), ("west", west, outside, pair.peer_port))
    for cluster, http, port, next_port in hops if name != "direct" else ():
        home = directory / cluster
        ports = (port, free_port()) if cluster == "east" else (free_port(), port)
        credential = mesh.register_gateway(http, home, *ports)
        if name == "weft":
            child = mesh.run_gateway(between, home, credential)
        else:
            child = envoy.run_gateway(between, home, envoy_config.sni_gateway(port, next_port))
        child.wait_until(listening(port), "it listened")
        gateways.append(child)
    return Side(name, pair.port, (pair.first, pair.second, *gateways))


def _ticks(side: Side) -> tuple[int, int]:
    """Returns the gateways' user and system CPU ticks."""
    texts = (Path(f"/proc/{it.pid}/stat").read_text() for it in side.proxies[_SIDECARS:])
    stats = [text.rpartition(")")[2].split() for text in texts]
    return sum(int(it[11]) for it in stats), sum(int(it[12]) for it in stats)


def _share(before: tuple[int, int], after: tuple[int, int]) -> float:
    user, kernel = after[0] - before[0], after[1] - before[1]
    return round(kernel / max(1, user + kernel), 2)


def markdown(found: Json, how: str) -> str:
    lines = ["| " + " | ".join(row) + " |" for row in (_COLUMNS, *_rows(found))]
    lines.insert(1, "|---" * len(_COLUMNS) + "|")
    return "\n".join((*lines, "", how))


def _rows(found: Json) -> Iterator[tuple[str, ...]]:
    for name, sides in found.items():
        title, size = f"{name} {WORKLOADS[name].shape}", WORKLOADS[name].message_bytes
        for side, seen in sides.items():
            cpu_us = [hop["cpu_us_per_request"] for hop in seen["hops"]]
            gateways = cpu_us[_SIDECARS:]
            yield (
                title,
                SIDES[side],
                " + ".join(f"{it:.1f}" for it in gateways),
                " + ".join(f"{it / size * 1000:.2f}" for it in gateways) if size >= MIB else "",
                f"{seen['kernel_share']:.0%}" if gateways else "",
                f"{sum(cpu_us[:_SIDECARS]):.1f}",
                f"{seen['p50_ms']:.2f}",
                f"{seen['p99_ms']:.2f}",
                f"{seen['rps']:,}",
                " + ".join(f"{hop['rss_mb']:.0f}" for hop in seen["hops"][_SIDECARS:]),
            )
            title = ""
