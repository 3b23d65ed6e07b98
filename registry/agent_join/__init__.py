"""An agent joins once, renews its certificate, and holds its lease.

`joining` redeems the join token, `files` stores the result, and `keepalive` renews by `schedule`. When no
server takes the lease, `recovery` finds out why. `member` drives both, and `standing` words the result.
"""
