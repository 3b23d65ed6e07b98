"""The name in a ClientHello stands in its octets, and later octets never change a verdict."""

from sidecar.proxy.client_hello import Hello, server_name


def vector(size, content):
    return len(content).to_bytes(size, "big") + content


NAME = b"\0\0" + vector(2, vector(2, b"\0" + vector(2, b"Orders.example")))
HELLO = b"\3\3" + bytes(32) + vector(1, b"id") + vector(2, b"\x13\1") + vector(1, b"\0")
SEEDS = [b"\x16\3\1" + vector(2, b"\1" + vector(3, HELLO + vector(2, b"\0\x17\0\0" + NAME)))]


def check(data):
    if len(data) > 1:
        name = server_name(data)
        assert isinstance(name, Hello) or name.encode() in data.lower()
        assert server_name(data[: len(data) // 2]) in (Hello.PENDING, name)
