"""What can be wrong with an HTTP/1.1 message.

WeftError
└── BadMessage           the connection ends; a request is answered with `status` first
"""

from weft.kernel.errors import WeftError


class BadMessage(WeftError):
    """Expected. The peer broke RFC 9112 or a limit. A request gets `status`; a response causes a 502."""

    def __init__(self, reason: str, status: int = 400) -> None:
        super().__init__(reason)
        self.reason = reason
        self.status = status
