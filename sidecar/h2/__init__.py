"""HTTP/2 for a frame switch: frames, HPACK, settings and flow control (RFC 9113, RFC 7541). Sans-IO.

Read `stream` first, then `connection`. `block` explains decoded headers. `sidecar.proxy` owns the sockets.
"""
