"""The compiled form of the hot path: C extensions that Cython makes of the modules in MODULES.

`build` makes them and `declarations` tells Cython their types. This module loads all or none, as they share
their classes' layout. A build's folder is named by a digest of its sources, so a stale build is never loaded.
"""

import ctypes
import hashlib
import os
import sys
from functools import cache
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path

PLAIN_VARIABLE = "WEFT_PLAIN"
TWIN = "sidecar.h2.octets"  # this module is compiled from its own .pyx file instead of its .py
_BY_PACKAGE = {
    "h2": "octets primitives block codec fields placement table decoder encoder varying "
    "abuse outbox grpc_messages stream windows flow connection",
    "http1": "message shared_heads decoder encoder reader",
    "policy": "timeouts hashing hedging split tokens verdicts score instance_health",
    "telemetry": "stats",
    "proxy": "exchange tracing upstream connector pool start request_state route_action "
    "inbound_filters downstream unframed http1_downstream http1_upstream tcp tls_layer mesh_tls",
}
MODULES = tuple(
    f"sidecar.{package}.{name}" for package, names in _BY_PACKAGE.items() for name in names.split()
)

_HERE = Path(__file__).parent
ROOT = _HERE.parent.parent
BUILDS = _HERE / "builds"


def source_of(module: str, suffix: str = ".py", root: Path = ROOT) -> Path:
    return root / (module.replace(".", "/") + suffix)


def extension_of(module: str, folder: Path) -> Path:
    return folder / f"{module}.so"


def current_build() -> Path:
    """The build folder for these sources and this version of Python. It may not exist."""
    digest = hashlib.sha256()
    twin = source_of(TWIN, ".pyx"), source_of(TWIN, ".pxd")
    for source in (*map(source_of, MODULES), *twin, *sorted(_HERE.glob("*.py"))):
        digest.update(hashlib.sha256(source.read_bytes()).digest())
    return BUILDS / f"{EXTENSION_SUFFIXES[0].split('.')[1]}-{digest.hexdigest()[:16]}"


def is_loadable(folder: Path) -> bool:
    """Whether this machine can load every extension. The check runs none of their Python code."""
    try:
        return all(ctypes.CDLL(str(extension_of(module, folder))) for module in MODULES)
    except OSError:
        return False


def is_plain_forced() -> bool:
    return os.environ.get(PLAIN_VARIABLE, "").lower() not in ("", "0", "false", "no", "off")


class Finder:
    """An import finder that loads MODULES from the build in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name not in MODULES:
            return None
        file = str(extension_of(name, self._folder))
        return spec_from_file_location(name, file, loader=ExtensionFileLoader(name, file))


@cache
def load() -> str:
    """Chooses compiled or plain code for this process. Returns the reason for plain code, or ""."""
    if is_plain_forced():
        return f"{PLAIN_VARIABLE} is set"
    if not BUILDS.is_dir():
        return "it was not compiled when Weft was installed"
    folder = current_build()
    if not folder.is_dir():
        return "it was built from other sources or for another Python"
    if not is_loadable(folder):
        return "its build cannot be loaded"
    sys.meta_path.insert(0, Finder(folder))
    return ""


def describe_mode() -> str:
    return f"plain Python, as {load()}" if load() else "compiled"
