"""HTTP/1.1 responses that break the grammar, and that a sidecar still reads."""

OK = b"HTTP/1.1 200 OK\r\n"
REST = b"A: b c\r\nContent-Length: 5\r\n\r\nhello"
CHUNKED = OK + b"A: b c\r\nTransfer-Encoding: chunked\r\n\r\n"
# Each says 200, "a: b c" and "hello".
IRREGULAR = {
    "a folded field": OK + b"A: b\r\n \t c\r\nContent-Length: 5\r\n\r\nhello",
    "a folded length": OK + b"A: b c\r\nContent-Length:\r\n\t5\r\n\r\nhello",
    "a folded cookie": OK + b"Set-Cookie: a=1;\r\n Secure\r\n" + REST,
    "bare LF": b"HTTP/1.1 200 OK\nA: b c\nContent-Length: 5\n\nhello",
    "mixed line ends": OK + b"A: b c\nContent-Length: 5\n\r\nhello",
    "empty lines first": b"\r\n\r\n\n" + OK + REST,
    "doubled CR": (OK + REST).replace(b"\r", b"\r\r"),
    "the version of HTTP/2": b"HTTP/2.0 200 OK\r\n" + REST,
    "a remark behind a size": CHUNKED + b"5 octets\r\nhello\r\n0\r\n\r\n",
    "no reason": b"HTTP/1.1 200\r\n" + REST,
    "a padded status": b"HTTP/1.1  200  OK\r\n" + REST,
    "a later minor version": b"HTTP/1.2 200 OK\r\n" + REST,
    "a space before the colon": OK + b"A : b c\r\nContent-Length\t: 5\r\n\r\nhello",
    "equal lengths": OK + b"Content-Length: 05\r\n" + REST,
    "a list of equal lengths": OK + b"A: b c\r\nContent-Length: 5, 5\r\n\r\nhello",
    "identity": OK + b"Transfer-Encoding: identity\r\n" + REST,
    "connection names the length": OK + b"Connection: Content-Length, Date\r\n" + REST,
    "many fields": OK + b"".join(b"X-%d: 1\r\n" % number for number in range(500)) + REST,
    "chunks in HTTP/1.0": CHUNKED.replace(b"1.1", b"1.0") + b"5\r\nhello\r\n0\r\n\r\n",
    "padded sizes": CHUNKED + b"2   \r\nhe\r\n  3\t\r\nllo\r\n0 \r\n\r\n",
    "leading zeros": CHUNKED + b"0" * 30 + b"5\r\nhello\r\n" + b"0" * 30 + b"\r\n\r\n",
    "chunks with bare LF": CHUNKED + b"2\nhe\n3\r\nllo\n0\n\n",
    "long extensions": CHUNKED
    + b"".join(b"1;%b\r\n%c\r\n" % (b"x" * 5000, it) for it in b"hello")
    + b"0\r\n\r\n",
    "irregular trailers": CHUNKED + b"5\r\nhello\r\n0\r\nX-Sum : 1\n 2\n\n",
    "a length in the trailers": CHUNKED + b"5\r\nhello\r\n0\r\nContent-Length: 5\r\n\r\n",
}
