"""A reader who pastes a page into one shell, block by block, and compares the output with the page's.

- Each `bash` block runs once, and must succeed.
- A `text` block right after it is its whole output. There, `…` stands for any text.
- The reader changes only ports, so that tests can run side by side.
- A person is slower than the mesh. So before each block, the reader waits until every instance is healthy
  and every sidecar is synced. `<!-- The test waits for: COMMAND -->` adds a condition.

WEFT_PROGRAM_DIR names the directory of the `weft` to run. The default is that of this Python.
"""

import contextlib
import http.client
import json
import os
import re
import signal
import subprocess
import sysconfig
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.processes import Child, free_port, sidecar_port_flag
from tests.support.sources import PROJECT
from tests.support.waiting import POLL_S, eventually

DEADLINE_S = 180  # for one step; only a failing test waits that long
LOG_TAIL_CHARS = 4000
HTTP_PORT = "8500"
PORT = re.compile(rf"\b(?:{HTTP_PORT}|9\d\d\d)\b")
INSTANCE = re.compile(r"^(weft (?:run|sidecar))( .*)", re.M)
STEP = re.compile(
    r"^```bash\n(?P<typed>.*?)^```\n(?:\n```text\n(?P<shown>.*?)^```\n)?"
    r"|^<!-- The test waits for: (?P<awaited>.*?) -->",
    re.M | re.S,
)


class Step(NamedTuple):
    """One block of a page. `shown` is None where the page gives no output."""

    where: str
    typed: str
    shown: str | None


def steps(page: str) -> list[Step]:
    """`page` is a path below docs/."""
    text = (PROJECT / "docs" / page).read_text()
    assert "```" not in STEP.sub("", text), f"docs/{page} has a block that no test runs or compares"
    found = []
    for it in STEP.finditer(text):
        line = text.count("\n", 0, it.start()) + 1
        typed = it["typed"] or f"until {it['awaited']}; do ((SECONDS < {DEADLINE_S})); sleep 0.1; done\n"
        found.append(Step(f"docs/{page}:{line}", typed, it["shown"]))
    return found


def agrees(shown: str, said: str) -> bool:
    """Spaces at the end of a line do not count, because a page cannot show them."""
    pattern = ".*".join(map(re.escape, shown.split("…")))
    return bool(re.fullmatch(pattern, re.sub(r" +$", "", said, flags=re.M), re.S))


class Reader:
    """A shell in an empty directory below `folder`."""

    def __init__(self, folder: Path, shell: str = "bash") -> None:
        programs = Path(os.environ.get("WEFT_PROGRAM_DIR") or sysconfig.get_path("scripts")).absolute()
        assert (programs / "weft").exists(), f"{programs} has no weft"
        self._folder = folder
        self._home = folder.resolve() / "home"
        self._home.mkdir()
        self._ports: dict[str, int] = defaultdict(free_port)
        self._registries = {self._ports[HTTP_PORT]}
        self._ready_files: list[Path] = []
        self._outputs: list[Path] = []
        self._where = ""
        self._shell = Child(
            ["sh", "-c", f"exec {shell} -e /dev/fd/3 3<&0 </dev/null"],  # no command may read the page
            cwd=self._home,
            env={
                "PATH": f"{programs}:{os.environ['PATH']}",
                "HOME": str(self._home),
                "LANG": "C.UTF-8",
                "WEFT_HTTP_ADDR": f"127.0.0.1:{self._ports[HTTP_PORT]}",
                "WEFT_HTTP_PORT": str(self._ports[HTTP_PORT]),
                **{f"WEFT_{name}_PORT": "0" for name in ("GRPC", "DNS", "XDS")},
                **{name: value for name, value in os.environ.items() if name == "WEFT_PLAIN"},
            },
            stdin=subprocess.PIPE,
            bufsize=0,
            start_new_session=True,
        )
        self._type("trap 'kill %{1..20} 2>/dev/null' EXIT")  # also if pytest is killed

    def follow(self, *steps: Step) -> None:
        for step in steps:
            self._where = step.where
            self._settle()
            said = self._paste(INSTANCE.sub(self._instance, self._on_our_ports(step.typed)))
            if step.shown is not None:
                shown = self._on_our_ports(step.shown)
                assert agrees(shown, said), self._report(f"the page shows\n{shown}but the output is\n{said}")

    def check_that_nothing_runs(self) -> None:
        self._until(lambda: set(self._processes()) == {self._shell.pid}, "all programs have ended")

    def close(self) -> None:
        """Kills the shell, and whatever a failed page has left."""
        with self._shell:
            end = time.monotonic() + DEADLINE_S
            while (left := list(self._processes())) and time.monotonic() < end:
                for pid in left:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
                time.sleep(POLL_S)

    def _on_our_ports(self, text: str) -> str:
        return PORT.sub(lambda it: str(self._ports[it[0]]), text)

    def _instance(self, line: re.Match[str]) -> str:
        port = "" if "--sidecar-port" in line[2] else sidecar_port_flag()
        if not line[2].endswith(("&", "\\")):  # a job in the foreground has ended before the next block
            return f"{line[1]} {port}{line[2]}"
        self._ready_files.append(self._folder / f"{len(self._ready_files)}.ready")
        return f"{line[1]} --ready-file='{self._ready_files[-1]}' {port}{line[2]}"

    def _type(self, text: str) -> None:
        self._shell.stdin.write(f"{text}\n".encode())

    def _paste(self, typed: str) -> str:
        """Its output. A background program goes on writing to the output of the block that started it."""
        self._registries.update(map(int, re.findall(r"--http-port (\d+)", typed)))
        output = self._folder / f"{len(self._outputs)}.out"
        output.touch()
        self._outputs.append(output)
        done = output.with_suffix(".done")
        # Braces around the block would be a job in zsh, and shift the numbers of the page's jobs.
        self._type(f"SECONDS=0; exec &>>'{output}'\n{typed}\n: >'{done}'")
        self._until(done.exists, "the block has ended")
        return output.read_text()

    def _settle(self) -> None:
        if self._ready_files:
            self._until(lambda: all(it.exists() for it in self._ready_files), "all instances are in service")
            self._until(lambda: not any(self._ask("/v1/health/state/critical")), "all checks pass")
            self._until(self._is_synced, "all sidecars are synced")

    def _is_synced(self) -> bool:
        """A sidecar also looks synced between its answer and the next change, so two looks must agree."""
        first, second = (
            [it for one in self._ask("/v1/mesh/proxies") for it in one["Proxies"]] for _ in range(2)
        )
        return first == second and [it["State"] for it in first] == ["synced"] * len(self._ready_files)

    def _ask(self, path: str) -> list[Any]:
        """The answer of each registry."""
        return [_get(port, path) for port in self._registries]

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        try:
            eventually(lambda: self._shell.exit_code is not None or condition(), what, DEADLINE_S)
            assert self._shell.exit_code is None, f"a command exited with {self._shell.exit_code}"
        except AssertionError as error:
            raise AssertionError(self._report(str(error))) from None

    def _processes(self) -> Iterator[int]:
        """The shell and all that it started. They share its directory, but not its process group."""
        for process in Path("/proc").iterdir():
            with contextlib.suppress(OSError):
                if process.name.isdigit() and (process / "cwd").readlink() == self._home:
                    yield int(process.name)

    def _report(self, problem: str) -> str:
        logs = (it.read_text()[-LOG_TAIL_CHARS:] for it in (*self._outputs, *self._home.glob("log")))
        return f"{self._where}: {problem}\n--- all output, and the log ---\n{''.join(logs)}"


def _get(port: int, path: str) -> Any:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)) as registry:
        registry.request("GET", path)
        return json.load(registry.getresponse())
