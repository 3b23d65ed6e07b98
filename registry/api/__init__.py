"""The HTTP API: Consul's `/v1` endpoints and Weft's additions.

Start with `routes.py`, which lists the endpoints, and `server.py`, which takes a request to its handler.
`http/` holds the code that all routes share. The other folders hold the handlers, by subject.
"""
