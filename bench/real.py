"""Real clients and servers: builds and starts the Go program in bench/go."""

import functools
import hashlib
import json
import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

from .errors import LoadFailed, PeerMissing
from .processes import Child
from .workloads import Load, Protocol, Workload

_SOURCES = Path(__file__).parent / "go"
_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "weft" / "bin"


@functools.cache
def program() -> str:
    """A build is kept until its sources change. Raises PeerMissing."""
    digest = hashlib.sha256(b"".join(map(Path.read_bytes, sorted(_SOURCES.iterdir())))).hexdigest()
    kept = _CACHE / f"bench-{digest[:12]}"
    if not kept.exists():
        _go("build", "-buildvcs=false", "-o", str(kept))
    return str(kept)


def version() -> str:
    """As in "grpc-go v1.86.0 and net/http of go1.27.5"."""
    words = _go("version", "-m", program()).partition(": ")[2].split()
    return f"grpc-go {words[words.index('google.golang.org/grpc') + 1]} and net/http of {words[0]}"


def start_backend(stack: ExitStack, logs: Path, protocol: Protocol) -> tuple[Child, int]:
    """The server and its port."""
    child = stack.enter_context(Child("backend", [program(), f"-protocol={protocol}"], logs, talks=True))
    return child, int(child.hear()["port"])


def send(workload: Workload, port: int, requests: int, seconds: float = 0, timeout_s: float = 120.0) -> Load:
    """Sends at least so many requests for at least so long. Raises LoadFailed if one of them fails."""
    flags = {
        "port": port,
        "requests": requests,
        "seconds": seconds,
        "protocol": workload.protocol,
        "connections": workload.connections,
        "streams": workload.streams,
        "rate": workload.rate,
        "bytes": workload.message_bytes,
        "varying": workload.varying,
        "reconnects": workload.reconnects,
        "resumes": workload.resumes,
        "agents": workload.agents,
        "answer": workload.answer_bytes,
        "tokens": workload.tokens,
        "alpn": workload.alpn,
    }
    command = [program(), *(f"-{name}={value}" for name, value in flags.items())]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired:
        raise LoadFailed(f"{workload.name} did not finish within {timeout_s:.0f} s") from None
    if done.returncode:
        raise LoadFailed(f"a request failed: {done.stderr.strip().splitlines()[-1:]}")
    return Load(**json.loads(done.stdout))


def _go(*arguments: str) -> str:
    if not shutil.which("go"):
        raise PeerMissing("Go is not installed: install Go 1.27")
    environment = {**os.environ, "GOTOOLCHAIN": "local"}
    done = subprocess.run(["go", *arguments], cwd=_SOURCES, env=environment, capture_output=True, text=True)
    if done.returncode:
        raise PeerMissing(f"`go {arguments[0]}` failed in {_SOURCES}: {' '.join(done.stderr.split())[-300:]}")
    return done.stdout
