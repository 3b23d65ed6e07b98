"""A simulated operating system, on which Weft's commands run unchanged, all in one real process.

It replaces the standard library's edges: clocks, threads, randomness, sockets, files and child processes.
`install` cannot be undone, and must come before any import of the product. Python must run with a fixed
PYTHONHASHSEED, and the sidecar as plain Python. `../servers/` installs only `threads`, `sockets` and
`event_loop`, after its imports.
"""

from .. import grpc_stand_in
from . import event_loop, files, processes, product, sockets, threads, tls


def install() -> None:
    for part in (threads, sockets, files, tls, processes, event_loop, grpc_stand_in, product):
        part.install()
