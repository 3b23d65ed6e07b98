"""Callers that mean harm, against real sidecars: memory stays bounded and others are served as before.

Each attack of `abusive_client` runs in its own process, while h2load plays callers who are not
part of it, at a fixed rate. `-s` shows figures. `WEFT_ABUSE_S=10` sets the seconds of a run, and adds two
runs for comparison: one without an attack, and one with the attack on another pair of sidecars (next door).
"""

import asyncio
import contextlib
import json
import os
import re
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from sidecar.h2.errors import ErrorCode
from tests.e2e.abusive_client import ATTACKS
from tests.e2e.fake_sidecar import identity_of
from tests.support.forking import STARTED
from tests.support.plugins.external_programs import find
from tests.support.processes import Child, free_port, wait_for_port
from tests.support.real_processes.dev_mesh import HOST, DevMesh, Member

pytestmark = [pytest.mark.peer("h2load", "nghttpd")]

RSS_MAX_BYTES = 150_000_000
SECONDS = int(os.environ.get("WEFT_ABUSE_S", "2"))
BYSTANDERS, RATE = 4, 25  # connections, and requests a second on each

CALM = f"goaway {int(ErrorCode.ENHANCE_YOUR_CALM)}"
# What the abuser must be told. The others stay within the rules; they only may not cost much.
TOLD = {
    "rapid_reset": CALM,
    "made_you_reset": CALM,
    "reset_flood": CALM,
    "zero_length_headers": CALM,
    "continuation_flood": CALM,
    "ping_flood": CALM,
    "settings_flood": CALM,
    "settings_series": CALM,
    "priority_loop": CALM,
    "empty_frames": CALM,
    "slow_headers": CALM,
    "window_overflow": f"goaway {int(ErrorCode.FLOW_CONTROL_ERROR)}",
    "stream_exhaustion": f"goaway {int(ErrorCode.STREAM_CLOSED)}",
}


class Place(NamedTuple):
    """`web` calls `plain`; the abuser is in web's place, or in that of its application."""

    web: Member
    plain: Member
    credentials: tuple[str, str]

    def attacked_by(self, who: str) -> tuple[int, tuple[str, ...]]:
        """The port, and the certificate and key that it takes."""
        if who == "peer":
            return self.plain.public_port, self.credentials
        return next(iter(self.web.upstreams.values())), ()


class Field(NamedTuple):
    """Bystanders call at `here`."""

    here: Place
    neighbour: Place


@pytest.fixture(scope="module")
def field(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Field]:
    folder = tmp_path_factory.mktemp("abuse")
    (folder / "index.html").write_text("hello\n")
    (folder / "large").write_bytes(bytes(1024 * 1024))
    mesh = DevMesh(folder)
    try:
        here, neighbour = place(mesh, folder), place(mesh, folder, "-next")
        yield Field(here, neighbour)
    finally:
        ended = mesh.close()
    assert [name for name in ended if "sidecar" in name or "registry" in name] == []


def place(mesh: DevMesh, folder: Path, suffix: str = "") -> Place:
    port = free_port()
    arguments = ["--no-tls", "--echo-upload", "-m", "100000", "-a", HOST, "-d", str(folder), str(port)]
    child = mesh.processes.start(f"nghttpd{suffix}", [find("nghttpd") or "", *arguments])
    wait_for_port(child, port)
    plain = mesh.add(f"plain{suffix}", app_port=port, sidecar=False)
    web = mesh.add(f"web{suffix}", upstreams=[plain.service], app_port=free_port(), sidecar=False)
    for it in (plain, web):
        mesh.start_sidecar(it, weft=STARTED)
    mesh.registry.intend(web.service, plain.service, "allow")
    mesh.wait(plain, web)
    own = asyncio.run(identity_of(mesh, web))
    files = (folder / f"abuser{suffix}.pem", folder / f"abuser{suffix}.key")
    files[0].write_bytes(own.chain_pem)
    files[1].write_bytes(own.key_pem)
    return Place(web, plain, (str(files[0]), str(files[1])))


class Served(NamedTuple):
    lost: int
    median_us: float
    p99_us: float


def bystanders(web: Member, log: Path) -> Served:
    """What callers who do no harm meet for SECONDS, by web's application's way to plain."""
    log.unlink(missing_ok=True)  # h2load appends
    command = [
        find("h2load") or "", "-D", str(SECONDS), "-c", str(BYSTANDERS), "-m", "1", "--rps", str(RATE),
        "--log-file", str(log), f"http://{web.to(next(iter(web.upstreams)))}/",
    ]  # fmt: skip
    said = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout
    found = re.search(r"(\d+) succeeded, (\d+) failed, (\d+) errored, (\d+) timeout", said)
    assert found, said
    took = sorted(int(line.split("\t")[2]) for line in log.read_text().splitlines())
    assert len(took) > SECONDS * BYSTANDERS * RATE // 20, said
    return Served(sum(map(int, found.groups()[1:])), took[len(took) // 2], took[len(took) * 99 // 100])


@contextlib.contextmanager
def watched(*members: Member) -> Iterator[list[int]]:
    """The highest RSS of each member's sidecar, in bytes."""
    highest, over = [0 for _ in members], threading.Event()

    def watch() -> None:
        while not over.wait(0.02):
            highest[:] = map(max, highest, (member.running.rss_bytes() for member in members), strict=False)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield highest
    finally:
        over.set()
        thread.join()


@contextlib.contextmanager
def attacked(name: str, port: int, files: tuple[str, ...]) -> Iterator[Counter[str]]:
    """The attack goes on during the block; afterwards, what the abuser saw."""
    arguments = [name, str(port), str(SECONDS), TOLD.get(name, ""), *files]
    command = [sys.executable, "-m", "tests.e2e.abusive_client", *arguments]
    seen: Counter[str] = Counter()
    with Child(command, graceful=False, stdout=subprocess.PIPE, text=True) as abuser:
        yield seen
        seen.update(json.loads(abuser.communicate(timeout_s=SECONDS + 30)[0]))
    assert abuser.exit_code == 0


INBOUND = (
    "rapid_reset",
    "made_you_reset",
    "continuation_flood",
    "settings_series",
    "hpack_bomb",
    "huge_headers",
)


def marks_of(name: str, who: str) -> Iterator[pytest.MarkDecorator]:
    # A throttled sidecar needs thousands of turns to read a burst of resets, and each turn waits for a core.
    if name == "rapid_reset":
        yield pytest.mark.alone
    if who == "application" and name in INBOUND:  # CI has the same by a peer
        yield pytest.mark.long


CASES = [
    pytest.param(name, who, id=f"{name} by {who}", marks=list(marks_of(name, who)))
    for who, names in (("application", ATTACKS), ("peer", INBOUND))
    for name in names
]


@pytest.mark.parametrize("name, who", CASES)
def test_abusive_callers_cause_bounded_memory_and_no_lost_requests(
    field: Field, name: str, who: str, tmp_path: Path
) -> None:
    here = field.here
    runs: dict[str, Served] = {}
    if "WEFT_ABUSE_S" in os.environ:
        runs["calm"] = bystanders(here.web, tmp_path / "log")
        with attacked(name, *field.neighbour.attacked_by(who)):
            runs["next door"] = bystanders(here.web, tmp_path / "log")
    with watched(here.web, here.plain) as rss, attacked(name, *here.attacked_by(who)) as seen:
        others = runs["here"] = bystanders(here.web, tmp_path / "log")
    p99 = " ".join(f"{served.p99_us / 1e3:.1f}" for served in runs.values())
    median = " ".join(f"{served.median_us / 1e3:.1f}" for served in runs.values())
    print(
        f"\n{name} by {who}: RSS {[round(size / 1e6) for size in rss]} MB, lost {others.lost}; "
        f"ms {', '.join(runs)}: p99 {p99}, median {median}; abuser {dict(seen)}"
    )
    assert max(rss) <= RSS_MAX_BYTES
    assert not any(served.lost for served in runs.values()), runs
    if name in TOLD:
        assert seen[TOLD[name]], seen
