"""The path, cookie name and header of the web UI's sessions, shared by `gate.py` and `sessions.py`."""

import hashlib

PATH = "/v1/ui-session"
COOKIE_PREFIX = "weft-session-"
SCHEME_HEADER = "X-Forwarded-Proto"


def cookie_name(key: str) -> str:
    """Derives a cookie name from the session's key. With a fixed name, two clusters on different ports of one
    host would overwrite each other's cookie."""
    return COOKIE_PREFIX + hashlib.sha256(key.encode()).hexdigest()[:12]
