"""Reads what the judges need from the hosts: logs, Weft's figures, and what Weft's processes use."""

import contextlib
import json
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from tests.proving.mesh import CALLER, DATACENTER, Mesh
from tests.proving.record import Event, Figures
from tests.proving.scene import Client, Scene
from tests.support.hosts import Host
from tests.support.logs import json_lines


def log_path(client: Client) -> str:
    return f"/var/log/{client.name}.jsonl"


def log(mesh: Mesh, client: Client) -> list[Event]:
    """Empty while the client's machine has no power."""
    host = mesh.machine(client.machine)
    return [Event(**line) for line in json_lines(host.path(log_path(client)))] if host.has_power else []


def written_keys(mesh: Mesh) -> frozenset[str]:
    mesh.put("/v1/kv/ledger/", {})  # or an empty ledger is a 404
    return frozenset(
        it.removeprefix("ledger/") for it in json.loads(mesh.get("/v1/kv/ledger/?keys&consistent"))
    )


def figures(mesh: Mesh, scenes: list[Scene]) -> dict[str, Figures]:
    """Scraped through the agent, as Prometheus does it."""
    page = mesh.get(f"/v1/agent/metrics/sidecar?instance={DATACENTER}/{mesh.front.name}/{CALLER}")
    sums: Counter[tuple[str, str]] = Counter()
    for family in text_string_to_metric_families(page):
        for sample in family.samples:
            if sample.labels.get("direction") == "outbound":
                sums[sample.labels.get("destination", ""), sample.name] += int(sample.value)
    names = ("weft_requests_started_total", "weft_errors_total", "weft_active_streams")
    return {it.name: Figures(*(sums[it.name, name] for name in names)) for it in scenes}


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
