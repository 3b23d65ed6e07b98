"""The blocking client of the HTTP API, with saved logins and name look-ups. Begin with `api.py`."""
