"""Keeps what takes minutes to build, under a digest of its inputs."""

import fcntl
import hashlib
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from tests.support.plugins.own_network import outside

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "weft" / "proving"


def cached(name: str, inputs: object, build: Callable[[Path], object]) -> Path:
    """The folder that `build` makes. Other processes that need it meanwhile wait."""
    kept = CACHE / f"{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with kept.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not kept.exists():
            print(f"building {kept}", flush=True)
            shutil.rmtree(unfinished := kept.with_suffix(".unfinished"), ignore_errors=True)
            with outside():
                build(unfinished)
            unfinished.rename(kept)
    return kept
