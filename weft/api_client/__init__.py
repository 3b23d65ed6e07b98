"""The blocking client of the HTTP API, and where it finds its token. Begin with `client.py`."""
