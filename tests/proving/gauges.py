"""Reads what the judges need from the hosts: logs, Weft's figures, and what Weft's processes use."""

import contextlib
import json
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any

from prometheus_client.parser import text_string_to_metric_families

from tests.proving.booted_mesh import BootedMesh
from tests.proving.record import Edge, Event, Figures, Graph
from tests.proving.scene import CALLER, DATACENTER, HOLD, Client, Scene
from tests.support.machines.hosts import Host

QUIET_S = 3.0  # a sidecar and then its server each keep a call for up to a second


def log_path(client: Client) -> str:
    return f"/var/log/{client.name}.jsonl"


def log(mesh: BootedMesh, client: Client) -> list[Event]:
    """Empty while the client's machine has no power. Only new lines are parsed, as a run may last hours."""
    host = mesh.machine(client.machine)
    if not host.has_power:
        return []
    offset, events = mesh.read_logs.get(client, (0, []))
    with contextlib.suppress(FileNotFoundError), host.path(log_path(client)).open("rb") as file:
        file.seek(offset)
        lines = [it for it in file.read().splitlines(keepends=True) if it.endswith(b"\n")]
        events = events + [Event(**json.loads(it)) for it in lines]
        mesh.read_logs[client] = offset + sum(map(len, lines)), events
    return events


def written_keys(mesh: BootedMesh) -> frozenset[str]:
    mesh.put("/v1/kv/ledger/", {})  # or an empty ledger is a 404
    return frozenset(
        it.removeprefix("ledger/") for it in json.loads(mesh.get("/v1/kv/ledger/?keys&consistent"))
    )


def figures(mesh: BootedMesh, scenes: list[Scene]) -> dict[str, Figures]:
    """Scraped through the agent, as Prometheus does it."""
    page = mesh.get(f"/v1/agent/metrics/sidecar?instance={DATACENTER}/{mesh.front.name}/{CALLER}")
    sums: Counter[tuple[str, str]] = Counter()
    for family in text_string_to_metric_families(page):
        for sample in family.samples:
            if sample.labels.get("direction") == "outbound":
                sums[sample.labels.get("destination", ""), sample.name] += int(sample.value)
    names = ("weft_requests_started_total", "weft_errors_total", "weft_active_streams")
    return {it.name: Figures(*(sums[it.name, name] for name in names)) for it in scenes}


def graph(mesh: BootedMesh, clients: list[Client]) -> Graph:
    """The clients hold still until their logs and the graph stop changing. Both then have the same calls."""

    def look() -> tuple[object, ...]:
        edges = _edges(_graph(mesh, "1h"))  # those among etcd's members, for one, never rest
        return tuple((len(log(mesh, it)), edges.get((it.source, it.scene))) for it in clients)

    def is_quiet() -> bool:
        before = look()
        time.sleep(QUIET_S)
        return look() == before

    signs = [mesh.front.path(f"{HOLD}-{it.name}") for it in clients]
    for sign in signs:
        sign.unlink(missing_ok=True)
    mesh.front.path(HOLD).touch()
    try:
        mesh.until(lambda: all(it.exists() for it in signs), "the clients hold still")
        mesh.until(is_quiet, "the graph stops changing")
        whole, last = _graph(mesh, "1h"), _edges(_graph(mesh, "2s"))  # only open connections are in `last`
        edges = {pair: replace(it, open=last.get(pair, Edge()).open) for pair, it in _edges(whole).items()}
        since = datetime.fromisoformat(whole["Since"]).timestamp() - time.time() + time.monotonic()
        return Graph(time.monotonic(), since, edges, " ".join(whole["Notes"]))
    finally:
        mesh.front.path(HOLD).unlink()


def _graph(mesh: BootedMesh, window: str) -> dict[str, Any]:
    return json.loads(mesh.get(f"/v1/mesh/graph?window={window}"))


def _edges(answer: dict[str, Any]) -> dict[tuple[str, str], Edge]:
    return {
        (it["Source"], it["Destination"]): Edge(
            it["Requests"], it["Errors"] + it["GivenUp"] + it["Refused"], it["Open"]
        )
        for it in answer["Edges"]
    }


def usage(host: Host) -> Iterator[tuple[tuple[str, str], int]]:
    """A process that starts again has another name."""
    for process in host.path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, KeyError):  # it has just ended
            if (process / "cmdline").read_text().startswith("/opt/weft/"):
                yield from _of_process(host, process)
    kib = host.run("du --summarize --total /var/lib/private/weft-* 2>/dev/null | tail -n 1").split()[0]
    yield (host.name, "KiB of disk"), int(kib)


def _of_process(host: Host, process: Path) -> Iterator[tuple[tuple[str, str], int]]:
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    unit = (process / "cgroup").read_text().split("/")[-1].strip()
    started = (process / "stat").read_text().split()[21]  # after a boot, the ids repeat
    name = f"process {process.name} of {unit} on {host.name}, since tick {started},"
    yield (name, "KiB of memory"), int(status["RssAnon"].split()[0])
    yield (name, "threads"), int(status["Threads"])
    yield (name, "open files"), len(list((process / "fd").iterdir()))
