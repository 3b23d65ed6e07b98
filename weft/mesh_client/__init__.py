"""The client of weft.mesh.v1. A sidecar uses it for itself, and an agent uses it for each xDS proxy.

Begin with `session.py`, which calls the registry. `identity.py` renews the certificate.
`server_list.py` and `saved_servers.py` hold the known servers, for an agent's own requests too.
"""

PROBLEMS_MAX = 16
"""An Ack lists at most this many problems, and counts the rest."""
CALLED_MAX = 16_384  # upstreams in one Called
PROCESS_ID_BYTES = 8  # see `Hello.process_id`
