"""A disk that is full or hangs, for the code of this process."""

import errno
import os
import threading
from contextlib import contextmanager

import pytest

from weft.kernel import saver
from weft.kernel.troubles import Troubles

FAULTS = ("full", "hung")


@contextmanager
def sick_disk(fault):
    """Each fsync fails or hangs inside the block. Yields what the savers report, also after the block."""
    recovered, troubles = threading.Event(), Troubles()

    def fsync(_descriptor):
        assert threading.current_thread() is not threading.main_thread(), "the event loop waits for the disk"
        if fault == "full":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        recovered.wait(60)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", fsync)
        patch.setattr(saver, "TROUBLES", troubles)
        if fault == "hung":
            patch.setattr(saver, "FLUSH_S", 0.02)
        try:
            yield troubles
        finally:
            recovered.set()
