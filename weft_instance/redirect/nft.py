"""Runs `nft` to load and list a transparent proxy's rules. Everything here raises EnvironmentProblem."""

import contextlib
import re
import subprocess
from collections.abc import Sequence
from typing import NamedTuple

from weft.kernel.errors import EnvironmentProblem

from .machine import find_program, remove_route
from .rules import GUARD_PREFIX, REDIRECT_PREFIX, SERVICE_PATTERN, delete_guard

_ENVIRONMENT = {"LC_ALL": "C", "HOME": "/nonexistent"}  # English errors, and no history file
# nft prints nothing on success. So this command follows each batch, and its output marks the batch's end.
_MARK = "describe meta mark"
_MARK_ANSWER = "meta expression"
_OURS = re.compile(rf"^table inet ({GUARD_PREFIX}|{REDIRECT_PREFIX})({SERVICE_PATTERN})$", re.MULTILINE)


class LoadedRules(NamedTuple):
    service: str
    caught: str
    port: int
    is_held: bool = False
    is_catching: bool = False
    connections: int = 0


class NftSession:
    """A long-running nft process, whose owned tables vanish when it exits. nft exits when its stdin closes,
    so the tables go away even if Weft is killed."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [find_program("nft"), "--interactive"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=_ENVIRONMENT,
            process_group=0,  # shields nft from Ctrl-C, so the rules stay while the application drains
        )

    @property
    def pid(self) -> int:
        return self._process.pid

    def is_alive(self) -> bool:
        return self._process.poll() is None

    def run(self, commands: Sequence[str]) -> None:
        """Runs the commands as one transaction."""
        assert self._process.stdin and self._process.stdout
        with contextlib.suppress(BrokenPipeError):
            print("; ".join(commands), _MARK, sep="\n", file=self._process.stdin, flush=True)
        output = ""
        while (line := self._process.stdout.readline()) and _MARK_ANSWER not in line:
            output += line
        if not line or "Error:" in output:
            raise _nft_error(output)

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


def run(commands: Sequence[str]) -> None:
    _run_nft("; ".join(commands))


def list_loaded() -> list[LoadedRules]:
    """Returns a summary of each service's nftables rules that are loaded in the kernel.

    It reads the service's redirect table, or else its guard table, which outlives the redirect.
    """
    by_service = {}
    for prefix, service in sorted(_OURS.findall(_run_nft("list tables"))):
        try:
            text = _run_nft(f"list table inet {prefix}{service}")
        except EnvironmentProblem:  # the table's owner has just exited
            continue
        comment = re.search(r'comment "port ([0-9]+) for (.*)"', text)
        caught, port = (comment[2], int(comment[1])) if comment else ("", 0)
        counts = [int(digits) for digits in re.findall(r"packets ([0-9]+) bytes [0-9]+ redirect", text)]
        is_held = prefix == REDIRECT_PREFIX
        by_service[service] = LoadedRules(service, caught, port, is_held, bool(counts), sum(counts))
    return sorted(by_service.values())


def remove_guard(service: str) -> None:
    run(delete_guard(service))
    if not list_loaded():
        remove_route()


def _run_nft(command: str) -> str:
    done = subprocess.run([find_program("nft"), command], capture_output=True, text=True, env=_ENVIRONMENT)
    if done.returncode:
        raise _nft_error(done.stderr)
    return done.stdout


def _nft_error(output: str) -> EnvironmentProblem:
    if "not permitted" in output:
        return EnvironmentProblem(
            "redirect rules need CAP_NET_ADMIN; run this as root, and give a container --cap-add NET_ADMIN"
        )
    reason = re.search("Error: (.*)", output)
    return EnvironmentProblem(
        f"nft failed ({reason[1] if reason else output.strip()[:200] or 'it exited'}); "
        "a redirect needs Linux 5.13 and nftables 0.9.9, or newer"
    )
