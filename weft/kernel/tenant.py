"""Tells which service instance (the "tenant") the running code works for, in a proxy that holds several.

Tasks, timers and connections inherit the tenant of the code that has made them. In any other process there
is none.
"""

import logging
from collections.abc import Callable, Collection
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, TextIO

if TYPE_CHECKING:
    from .saver import Saver


@dataclass(eq=False, slots=True)
class Tenant:
    """What an instance has for itself, and would otherwise be the whole process's."""

    everyone: Collection[Tenant]  # in the process, with this one
    output: TextIO  # in place of standard output and error
    log_level: int = logging.INFO
    savers: dict[Path, Saver] = field(default_factory=dict)
    connections: int = 0  # at least those that are open
    count_work: Callable[[], float] = float  # grows with its use of the processor

    def share_of(self, whole: int) -> int:
        return whole // max(1, len(self.everyone))


TENANT = ContextVar[Tenant | None]("tenant", default=None)
