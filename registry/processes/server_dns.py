"""A server's DNS resolvers, made from its settings."""

import os
import random
from collections.abc import Callable

from ..acl.caller import Caller
from ..catalog.state import State
from ..dns.resolver import DnsResolver
from ..dns.settings import DnsSettings
from ..identity.authenticator import Authenticator, caller_of


def resolver_of(
    settings: DnsSettings,
    node: str,
    view: Callable[[], State],
    authenticator: Authenticator | None,
    owner: Callable[[State, str], Caller | None],
    wall: Callable[[], float],
) -> DnsResolver:
    """The order of records is no secret, so it costs no system call for each record."""
    return DnsResolver(
        settings.choices,
        view,
        lambda state: caller_of(authenticator, state, settings.token),
        owner,
        wall,
        random.Random(os.urandom(16)).random,
        recursion=bool(settings.recursors),
        node=node,
    )
