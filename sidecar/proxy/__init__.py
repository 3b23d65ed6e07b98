"""The asyncio side of the frame switch: listeners, pools, and the requests between them.

Start with `engine`, which wires the parts. A request arrives on a `downstream` connection and becomes an
`exchange`. `outbound` or `inbound` plans it, and a `pool` sends it on an `upstream` connection. `attempts`
handles its failures.
"""
