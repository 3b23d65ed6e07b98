"""Makes sure that an instance's id and ports are free before it registers.

A registration revokes the credential of the id's previous owner. Locks detect such an owner on this machine
at once. The registry's checks detect an owner in another container or on another machine.
"""

import asyncio
import contextlib
import fcntl
import os
import secrets
import socket
import time
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from pathlib import Path

import structlog

from weft.host.listening import listeners
from weft.kernel.addresses import join_host_port
from weft.kernel.errors import DataDirProblem, EnvironmentProblem, PortTaken

from .core import TTL_S
from .instance import Instance, Registration, Upstream
from .local_lock import holder_pid, lock

POLL_S = 0.1
RELEASE_S = 3.0  # how long an orphaned sidecar needs to close its ports and fail its check
EXPIRY_S = TTL_S + RELEASE_S  # the time after which all health checks of a dead instance have failed

log = structlog.get_logger(__name__)


class Claim:
    """Reserves an instance id for this process until `close`."""

    def __init__(self, registration: Registration) -> None:
        self._registration = registration
        self._locks = contextlib.ExitStack()
        self.descriptors: list[int] = []  # of all its locks
        self.for_application: tuple[int, ...] = ()
        """Descriptors of the lock held while the application lives. A new start with this id waits for it."""

    async def acquire(self, held: Collection[str] = ()) -> bool:
        """Reserves the instance id and waits for its upstream ports. Raises EnvironmentProblem. If the id is
        in use, a job (an instance without a port) gets a new id, and the result is False.

        `held` has the addresses of the upstreams whose sockets this process holds already.
        """
        instance = self._registration.instance
        is_job = not instance.port and not instance.kind
        rival = await self._lock_or_find_owner(is_job)
        if rival and not is_job:
            raise EnvironmentProblem(f"{instance.id} already runs {rival}; stop it, or use another --id")
        await _await_ports(instance, rival, held)
        if rival:
            self.close()
            self._registration.instance = replace(instance, id=f"{instance.id}-{secrets.token_hex(4)}")
            log.info(
                "instance id in use; using a new id", instance=self._registration.instance.id, owner=rival
            )
        return not rival

    async def inherit(self) -> None:
        """Takes over the locks on the instance id in a hot restart, once the old supervisor frees them.

        The old supervisor frees the id's main lock last, so only that one needs a wait.
        """
        while not self._lock(self._registration.name):  # noqa: ASYNC110 - another process holds it
            await asyncio.sleep(POLL_S / 5)
        self._lock(f"{self._registration.name} application")

    def lock_directory(self, path: Path) -> None:
        """Creates and locks the state directory. Raises DataDirProblem."""
        try:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            descriptor = os.open(path, os.O_RDONLY)
        except OSError as error:
            raise DataDirProblem(
                f"state directory {path}: {error.strerror}; use another --state-dir"
            ) from error
        self._locks.callback(os.close, descriptor)
        self.descriptors.append(descriptor)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise DataDirProblem(f"{path} is in use; each instance needs its own --state-dir") from None
        except OSError:  # NFS cannot lock a directory
            log.debug("failed to lock the state directory", path=str(path))

    def close(self) -> None:
        self._locks.close()
        self.descriptors = []
        self.for_application = ()

    async def _lock_or_find_owner(self, is_job: bool) -> str:
        """Takes the id's locks. If another instance has the id, returns a phrase that says where it runs."""
        name = self._registration.name
        if not self._lock(name):
            return f"as process {pid}" if (pid := holder_pid(name)) else "on this machine"
        begun = time.monotonic()
        has_warned = False
        # If an earlier runner was killed, its tether.py holds this lock until the application stops.
        while not (lock_socket := self._lock(f"{name} application")):
            if not has_warned and time.monotonic() - begun > RELEASE_S:
                if is_job:
                    return "without its `weft run`"
                log.warning("waiting for the application of a killed `weft run` to stop")
                has_warned = True
            await asyncio.sleep(POLL_S)
        self.for_application = (lock_socket.fileno(),)
        is_alive = self._registration.seems_alive
        if await _stays_true(is_alive, RELEASE_S):
            if not is_job:
                log.warning(
                    "instance id is still registered as alive; waiting for it to expire", seconds=TTL_S
                )
            if is_job or await _stays_true(is_alive, EXPIRY_S - RELEASE_S):
                return "elsewhere, as the registry's checks show"
        return ""

    def _lock(self, name: str) -> socket.socket | None:
        if lock_socket := lock(name):
            self.descriptors.append(self._locks.enter_context(lock_socket).fileno())
        return lock_socket


async def _await_ports(instance: Instance, rival: str, held: Collection[str]) -> None:
    """Waits briefly for each upstream port to become free. Raises PortTaken.

    `rival` says where another instance with the same id runs, for the error message, or is "".
    """
    remedy = "stop it, or use another port"
    if rival:
        remedy = (
            f"{instance.id} already runs {rival}; start each run under `flock FILE` to queue them, "
            "or give each its own port or Unix socket"
        )
    for upstream in instance.upstreams:
        port = 0 if upstream.address in held else upstream.port
        if port and await _stays_true(partial(_is_in_use, upstream), RELEASE_S):
            raise PortTaken(
                f"--upstream {upstream.service}={port}: {join_host_port(upstream.host, port)} is taken by "
                f"another process; {remedy}"
            ).at_port(port)


def _is_in_use(upstream: Upstream) -> bool:
    return any(listener.accepts_host(upstream.host) for listener in listeners(upstream.port))


async def _stays_true(condition: Callable[[], bool], duration_s: float) -> bool:
    ends = time.monotonic() + duration_s
    while await asyncio.to_thread(condition):
        if time.monotonic() >= ends:
            return True
        await asyncio.sleep(POLL_S)
    return False
