"""What can go wrong in a benchmark.

WeftError
├── UsageError          a flag (weft.kernel.errors)
└── BenchError
    ├── PeerMissing     a program that a side needs is not installed
    ├── Disturbed       the machine is overloaded, or cannot reach a rate
    ├── NotReady        a process did not come up, or ended too early
    └── LoadFailed      requests failed: figures would be worthless
"""

from weft.kernel.errors import WeftError


class BenchError(WeftError):
    """Expected. The benchmark cannot run here."""


class PeerMissing(BenchError):
    """Expected. A program that one side needs is not installed."""


class Disturbed(BenchError):
    """Expected. No attempt at a round gave figures that can be trusted."""


class NotReady(BenchError):
    """Expected. A process of the benchmark did not become ready, or ended early."""


class LoadFailed(BenchError):
    """Expected. Requests failed, or did not all reach the backend."""
