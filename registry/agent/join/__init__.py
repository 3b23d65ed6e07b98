"""An agent joins once, renews its certificate, and holds its lease.

Start with `member`. It runs `keepalive`, which holds the lease, and `recovery`, which acts when no server
grants a lease. `joining` redeems the join token, and `files` stores the result.
"""
