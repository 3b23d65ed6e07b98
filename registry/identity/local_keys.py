"""Decides whether a program on loopback may supply an auth method's keys over plain HTTP.

Nothing else authenticates it, and any user can open a free port. So the port's owner is its identity.
"""

import os
import pwd
from contextlib import suppress

from yarl import URL

from weft.host.listening import listeners
from weft.kernel.outgoing.outside import FetchFailed

NOMAD_USER = "nomad"  # as which Nomad's servers run, if not as root
_LOCALHOST = ("127.0.0.1", "::1")


def owned_url(url: URL) -> URL:
    """Returns the URL with an address on which only trusted users listen. Raises FetchFailed.

    A name could lead to another of its addresses, which somebody else may open at any time.
    """
    assert url.host and url.port
    found = listeners(url.port)
    hosts = _LOCALHOST if url.host == "localhost" else (url.host,)
    for host in hosts:
        owners = {listener.uid for listener in found if listener.accepts_host(host)}
        if owners and owners <= _trusted_users():
            return url.with_host(host)
    if strangers := {listener.uid for listener in found} - _trusted_users():
        raise FetchFailed(
            f"{url}: the user {min(strangers)} holds this port, and only root, {NOMAD_USER} and the server's "
            "own user may supply keys over plain HTTP; use https://"
        )
    raise FetchFailed(f"{url}: no program is known to listen there; start it, or use https://")


def _trusted_users() -> set[int]:
    users = {0, os.geteuid()}
    with suppress(KeyError):
        users.add(pwd.getpwnam(NOMAD_USER).pw_uid)
    return users
