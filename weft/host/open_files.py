"""The limit on open files. A shell's soft limit of 1,024 would bound the connections of a process."""

import os
import resource
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..kernel.tenant import Tenant

FILES_MAX = 1 << 20  # Linux's default for fs.nr_open
SPARE_FILES = 64  # descriptors reserved for registry connections, state files and logs


def raise_limit() -> None:
    """Raises the soft limit to the hard one."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def restorer_of(soft: int) -> Callable[[], None] | None:
    """Returns a function that sets this soft limit again, for a child to call before it runs another program.

    A program that uses select(2) fails with descriptors above 1,023. Returns None if the limit is unchanged,
    because such a function needs a fork, which disturbs the threads of grpcio.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if soft == limit() else partial(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))


def limit() -> int:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return FILES_MAX if soft == resource.RLIM_INFINITY else soft


def is_near_limit(tenant: Tenant | None = None) -> bool:
    """Whether a further connection must be refused: at most SPARE_FILES descriptors are left, or only those
    that are kept for other tenants. Opens one to learn the lowest free number."""
    try:
        lowest = os.eventfd(0)
    except OSError:
        return True
    os.close(lowest)
    whole = limit()
    # The lower half is for whoever comes first. Each tenant has an equal share of the upper one.
    if lowest >= whole // 2 and tenant and tenant.connections >= tenant.share_of(whole // 2):
        return True
    return lowest >= whole - SPARE_FILES
