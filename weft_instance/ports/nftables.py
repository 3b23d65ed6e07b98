"""Runs nftables commands in this process, by libnftables(3). So a table can have an owner without a child."""

import ctypes
import errno
import re
import socket
import struct
import threading

from weft.kernel.errors import EnvironmentProblem

_LIBRARY = "libnftables.so.1"
_NETLINK_NETFILTER = 12
_GET_GENERATION = struct.pack("=IHH12x", 20, 10 << 8 | 16, 1)  # NFT_MSG_GETGEN, as a request
_ANSWER = struct.Struct("=4xH10xi")  # type, and the negative errno of an error
_ERROR = 2  # NLMSG_ERROR
_ANSWER_BYTES = 4096


class Nftables:
    """A connection to the kernel, for the life of the process. All methods raise EnvironmentProblem."""

    def __init__(self) -> None:
        _require_right()
        try:
            self._library = library = ctypes.CDLL(_LIBRARY)
        except OSError:
            raise EnvironmentProblem("the package nftables is not installed") from None
        library.nft_ctx_new.restype = ctypes.c_void_p
        library.nft_ctx_get_output_buffer.restype = ctypes.c_char_p
        library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
        self._context = ctypes.c_void_p(library.nft_ctx_new(0))
        library.nft_ctx_buffer_output(self._context)
        library.nft_ctx_buffer_error(self._context)
        self._running = threading.Lock()

    def run(self, *commands: str) -> str:
        """Runs the commands as one transaction, and returns their output."""
        library = self._library
        with self._running:
            has_failed = library.nft_run_cmd_from_buffer(self._context, "\n".join(commands).encode())
            output: bytes = library.nft_ctx_get_output_buffer(self._context) or b""
            error: bytes = library.nft_ctx_get_error_buffer(self._context) or b""
        if has_failed:
            reason = re.search("Error: (.*)", error.decode(errors="replace"))
            raise EnvironmentProblem(f"nftables fails: {reason[1] if reason else 'it gives no reason'}")
        return output.decode(errors="replace")


def _require_right() -> None:
    """Asks the kernel first, because the library ends the process if it gets no socket."""
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_NETFILTER) as kernel:
            kernel.send(_GET_GENERATION)
            kind, error = _ANSWER.unpack_from(kernel.recv(_ANSWER_BYTES, socket.MSG_DONTWAIT))
    except OSError as failure:
        raise EnvironmentProblem(f"nftables is out of reach: {failure.strerror}") from None
    if kind == _ERROR and error == -errno.EPERM:
        raise EnvironmentProblem("that needs root, and in a container also NET_ADMIN")
    if kind == _ERROR:
        raise EnvironmentProblem("this kernel lacks nftables")
