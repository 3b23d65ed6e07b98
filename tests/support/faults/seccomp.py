"""Runs Python under a real seccomp filter, such as a container's. It needs no root."""

import ctypes
import struct
import subprocess
import sys

from tests.support.sources import PROJECT

# The numbers of Linux 5.1 and later are the same on all processors.
CALLS = {"io_uring_setup": 425, "io_uring_enter": 426, "io_uring_register": 427}

# From linux/prctl.h, linux/seccomp.h and linux/bpf_common.h.
_SET_SECCOMP = 22
_SET_NO_NEW_PRIVS = 38
_MODE_FILTER = 2
_LOAD_WORD = 0x20
_JUMP_IF_EQUAL = 0x15
_RETURN = 0x06
_ERRNO = 0x0005_0000
_ALLOW = 0x7FFF_0000


def refuse(call, error):
    """Makes the system call fail with the errno `error`, in this process and its children."""
    steps = [
        (_LOAD_WORD, 0, 0, 0),
        (_JUMP_IF_EQUAL, 0, 1, CALLS[call]),
        (_RETURN, 0, 0, _ERRNO | error),
        (_RETURN, 0, 0, _ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    prctl = ctypes.CDLL(None).prctl
    assert prctl(_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0
    assert prctl(_SET_SECCOMP, ctypes.c_ulong(_MODE_FILTER), program) == 0


def output_without(call, error, script):
    """Runs `script` in a new Python whose kernel refuses `call`, and returns what it prints."""
    source = f"from {__name__} import refuse\nrefuse({call!r}, {error})\n{script}"
    command = [sys.executable, "-c", source]
    return subprocess.run(
        command, cwd=PROJECT, stdout=subprocess.PIPE, text=True, check=True, timeout=60
    ).stdout
