"""Measures work by counting, which no load on the machine can disturb."""

import sys
from collections import Counter
from contextlib import contextmanager


@contextmanager
def counting_lines():
    """Yields a Counter of the lines of Python that this thread runs within the block, by module."""
    counted = Counter()

    def trace(frame, _event, _argument):
        counted[frame.f_globals.get("__name__", "")] += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield counted
    finally:
        sys.settrace(before)
