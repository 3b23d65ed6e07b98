"""Releases memory after start-up, and tunes malloc and the garbage collector for serving."""

import ctypes
import gc
from collections.abc import Iterator
from pathlib import Path

# From glibc's malloc.h.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8

# malloc keeps this much freed memory for reuse. By default it soon returns freed buffers to the kernel, which
# must clear each page again: 300 faults for a message of 1 MiB, a seventh of its forwarding cost.
KEPT_FREE_BYTES = 16 * 1024 * 1024
MAPPED_FROM_BYTES = 4 * 1024 * 1024
YOUNG_OBJECTS = 2_000  # allocations between garbage collections; a batch of requests needs fewer
_MADV_DONTNEED = 4  # Linux, asm-generic/mman-common.h
_SMAPS = Path("/proc/self/smaps")


def trim_after_startup() -> None:
    """Frees start-up memory, and tunes the GC and malloc. Call once, after all long-lived objects exist."""
    gc.collect()
    # The surviving objects live as long as the process, so the collector need not scan them again.
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
    libc = ctypes.CDLL(None)
    if hasattr(libc, "mallopt"):
        libc.mallopt(_M_TRIM_THRESHOLD, KEPT_FREE_BYTES)
        libc.mallopt(_M_MMAP_THRESHOLD, MAPPED_FROM_BYTES)
    release()


def use_one_arena() -> None:
    """Call it before threads start. malloc would give each its own heap, though Python runs one at a time."""
    if hasattr(libc := ctypes.CDLL(None), "mallopt"):
        libc.mallopt(_M_ARENA_MAX, 1)


def release() -> None:
    """Returns freed memory and the pages of libraries to the kernel."""
    libc = ctypes.CDLL(None)
    if hasattr(libc, "malloc_trim"):
        libc.malloc_trim(0)
    if hasattr(libc, "madvise") and _SMAPS.exists():
        _unmap_pages_of_files(libc)


def _unmap_pages_of_files(libc: ctypes.CDLL) -> None:
    """Unmaps the pages of shared libraries, which are a third of our resident memory.

    Pages that are needed again are reloaded from the page cache, which a machine's sidecars share.
    """
    for start, end in clean_mappings(_SMAPS.read_text()):
        libc.madvise(ctypes.c_void_p(start), ctypes.c_size_t(end - start), _MADV_DONTNEED)


def clean_mappings(smaps: str) -> Iterator[tuple[int, int]]:
    """The address ranges of private, read-only file mappings without modified pages. Being read-only is not
    enough, because the loader modifies relocated data before it protects it."""
    mapping: tuple[int, int] | None = None
    for line in smaps.splitlines():
        words = line.split()
        if not words[0].endswith(":"):
            addresses = words[0]
            rights = words[1]
            is_file = len(words) > 5 and words[5].startswith("/")
            start, _, end = addresses.partition("-")
            is_read_only = is_file and rights[1:2] == "-" and rights[3:4] == "p"
            mapping = (int(start, 16), int(end, 16)) if is_read_only else None
        elif words[0] == "Anonymous:" and mapping is not None and words[1] == "0":
            yield mapping
