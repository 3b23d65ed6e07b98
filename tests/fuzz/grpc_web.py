"""The borders of frames never change a body of gRPC-Web, and its text decodes to its bytes."""

from sidecar.policy.grpc_web import Dialect, ResponseEncoder, TextDecoder

SEEDS = [b"\3AAAAAAFh" + b"AAAAAAA=" * 2, b"\2" + b"\0\0\0\0\2ab" * 3]


def in_pieces(recode, data, size):
    try:
        return b"".join(recode(data[at : at + size], 0) for at in range(0, len(data), size)) + recode(b"", 1)
    except ValueError:
        return None


def check(data):
    size, body = 1 + sum(data[:1]), data[1:4096]
    assert in_pieces(TextDecoder().decode, body, size) == in_pieces(TextDecoder().decode, body, 4096)
    text = in_pieces(ResponseEncoder(Dialect(True, True, b"")).encode, body, size)
    assert in_pieces(TextDecoder().decode, text, size) == body
