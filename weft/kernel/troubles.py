"""Detects faults in what this process depends on, such as a hung disk, a blocked log or a slow resolver.

Each call that may block runs in a thread, inside `TROUBLES.watch`. The event loop reads `TROUBLES.current()`,
and reports it over the network, because the disk and the log may be what is broken.
"""

import errno
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from typing import NamedTuple

from .tenant import TENANT

SLOW_S = 1.0  # a call is slow once it has taken this long
HUNG_S = 5.0  # a call hangs while it exceeds this
SLOW_KEPT_S = 15.0  # how long one slow call is reported


class Part(StrEnum):
    """The component or dependency that has a fault."""

    DISK = "disk"
    LOG = "log"  # stderr, or another output that somebody else has to read
    RESOLVER = "resolver"
    REPLICA = "replica"  # a server's copy of the catalog
    ETCD = "etcd"  # where a server keeps its log
    JWKS = "jwks"  # the remote keys of a JWT provider
    TASK = "task"  # a background loop that has failed, and is started again
    PROCESS = "process"  # the process itself, as other processes see it
    PROXY = "proxy"  # a shared one; the instance that keeps it busiest reports that it is behind


class Fault(StrEnum):
    """The kinds of fault, from the mildest to the worst."""

    SLOW = "slow"
    BEHIND = "behind"
    FAILING = "failing"
    FULL = "full"
    HUNG = "hung"


class Trouble(NamedTuple):
    """One current fault of one component, such as a full disk.

    The fields are strings, because a newer process may report values that this one does not know.
    """

    part: str
    fault: str
    subject: str = ""  # a directory, the name that was looked up, a JWT provider, or a task and its error


class Troubles:
    """Tracks this process's current faults, by timing blocking calls and collecting reports. Thread-safe."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._now = monotonic
        self._lock = threading.Lock()
        self._open: dict[object, tuple[Part, str, float]] = {}
        self._slow: dict[Part, tuple[str, float]] = {}
        self._full: set[tuple[Part, str]] = set()
        self._by_source: dict[object, tuple[object, list[Trouble]]] = {}  # with the tenant

    @contextmanager
    def watch(self, part: Part, subject: str = "", *, tracks_space: bool = True) -> Iterator[None]:
        """Times the `with` block, and reports `part` as slow or hung if the block takes too long.

        After ENOSPC, `subject` is reported as full until a later block for it succeeds. Pass
        `tracks_space=False` for a block that needs no space, or that is not retried.
        """
        call = object()
        began = self._now()
        with self._lock:
            self._open[call] = part, subject, began
        try:
            yield
        except Exception as error:
            if tracks_space and is_out_of_space(error):
                with self._lock:
                    self._full.add((part, subject))
            raise
        else:
            if tracks_space:
                with self._lock:
                    self._full.discard((part, subject))
        finally:
            with self._lock:
                del self._open[call]
                # A call that hung and has returned shows a fault that is over, not a slow part.
                if SLOW_S <= self._now() - began < HUNG_S:
                    self._slow[part] = subject, self._now()

    def set_for(self, source: object, troubles: Iterable[Trouble]) -> None:
        """Replaces the faults that are reported for `source`, such as a worker process.

        Only the current tenant sees them. Those of a disk, a log or the resolver are common to all.
        """
        with self._lock:
            self._by_source.pop(source, None)
            if rows := list(troubles):
                self._by_source[source] = TENANT.get(), rows

    def current(self) -> tuple[Trouble, ...]:
        """Returns the worst fault of each part."""
        with self._lock:
            now = self._now()
            slow = [
                (part, subject) for part, (subject, ended) in self._slow.items() if now - ended < SLOW_KEPT_S
            ]
            hung = [(part, subject) for part, subject, began in self._open.values() if now - began >= HUNG_S]
            by_fault = (Fault.SLOW, slow), (Fault.FULL, sorted(self._full)), (Fault.HUNG, hung)
            ours = (rows for tenant, rows in self._by_source.values() if tenant in (None, TENANT.get()))
            found = [trouble for rows in ours for trouble in rows]
        found += (Trouble(part, fault, subject) for fault, rows in by_fault for part, subject in rows)
        worst = {trouble.part: trouble for fault in Fault for trouble in found if trouble.fault == fault}
        return tuple(sorted(worst.values()))


def is_out_of_space(error: BaseException | None) -> bool:
    """Whether `error`, or an error in its `__context__` chain, is ENOSPC or EDQUOT.

    The chain matters because callers get Weft's own errors, which wrap the OSError.
    """
    while error is not None:
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            return True
        error = error.__context__
    return False


TROUBLES = Troubles()
