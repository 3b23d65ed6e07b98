"""Measures every part of the page on one machine and commit. A later run adds what is missing."""

import json
import os
import platform
import shutil
import subprocess
import time
from collections.abc import Collection
from pathlib import Path

from . import page, parts, procfs
from .errors import BenchError
from .mesh import CHECKOUT
from .parts import PARTS, Settings
from .results import Json

LATEST = Path("bench/results/latest.json")  # git ignores it
RECORDED = [name for name, part in PARTS.items() if part.minutes]
_PRODUCT = ("ca", "registry", "sidecar", "weft", "weft_cli", "weft_doctor", "weft_instance", "weft_migrate")


def about() -> Json:
    """The machine, and the last commit that changed the product. Raises BenchError."""
    changed = "+" if _git("status", "--porcelain") else ""
    return {
        "host": platform.node(),
        "cpu": procfs.cpu_model(),
        "cores": os.cpu_count(),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "commit": _git("log", "-1", "--format=%h", "--abbrev=8") + changed,
    }


def _git(*arguments: str) -> str:
    command = ["git", "-C", str(CHECKOUT), *arguments, "--", *_PRODUCT]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        raise BenchError(f"git cannot name the commit of {CHECKOUT}: measure in a clone") from None


def kept(root: Path, now: Json) -> dict[str, Json]:
    """The parts that were recorded on this machine and commit. Raises BenchError."""
    try:
        earlier = json.loads((root / LATEST).read_text())
        return dict(earlier["parts"]) if earlier["about"] == now else {}
    except FileNotFoundError:
        return {}
    except ValueError, KeyError, TypeError:
        raise BenchError(f"{root / LATEST} holds no results: delete it, and measure again") from None


def copy_pages(folder: Path) -> None:
    """Prepares another root than the checkout."""
    for file in (page.PAGE, page.README):
        (folder / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(CHECKOUT / file, folder / file)
    (folder / page.IMAGES).mkdir(exist_ok=True)


def record(root: Path, now: Json, settings: Settings, again: Collection[str] = ()) -> dict[str, str]:
    """Saves each part as it ends, and then writes the pages. Returns why parts failed. Raises BenchError."""
    found = {name: result for name, result in kept(root, now).items() if name not in again}
    missing = [name for name in RECORDED if name not in found]
    failures = dict[str, str]()
    peers = {name: [version() for version in PARTS[name].peers] for name in missing}
    try:
        for at, name in enumerate(missing):
            minutes = sum(PARTS[part_name].minutes for part_name in missing[at:])
            settings.progress(
                f"== {name}: part {at + 1} of {len(missing)}, about {minutes:.0f} minutes to go"
            )
            began = time.monotonic()
            if (figures := parts.attempt(name, settings, failures)) is not None:
                method = PARTS[name].method(settings)
                others = list(settings.guard.shares)
                found[name] = {"figures": figures, "peers": peers[name], "method": method, "others": others}
                _save(root / LATEST, {"about": now, "parts": found})
            settings.progress(f"== {name} took {time.monotonic() - began:.0f} s")
    finally:
        page.write(root, now, found)
    return failures


def _save(file: Path, results: Json) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    fresh = file.with_suffix(".tmp")
    fresh.write_text(json.dumps(results, indent=1) + "\n")
    fresh.replace(file)
