"""What is measured: a chain of two proxies between the callers and the backend."""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from .pki import Leaf
from .processes import Child
from .workloads import Protocol


@dataclass(frozen=True, slots=True)
class Pair:
    """Plaintext to `first`, mTLS from there to `second`, plaintext to the backend."""

    port: int  # where the callers connect
    first: Child
    second: Child
    peer_port: int  # where `second` takes mTLS from the caller
    caller: Leaf  # the caller's client certificate for `peer_port`


# (stack that ends the processes, directory for logs and files, port of the backend, its protocol)
Start = Callable[[ExitStack, Path, int, Protocol], Pair]
