"""A server's access control, made from its settings."""

import os

from ca.sealing import Keyring
from weft.kernel.clock import Clock

from ..identity.authenticator import Authenticator
from ..identity.bootstrap_reset import written_index
from .settings import ServerSettings


def authenticator_of(settings: ServerSettings, keyring: Keyring, clock: Clock) -> Authenticator | None:
    """None: every program on this machine may do everything."""
    if settings.acl is None:
        return None
    return Authenticator(
        keyring=keyring,
        datacenter=settings.datacenter,
        default_allow=settings.acl.default_allow,
        management=settings.acl.management,
        now_ms=lambda: int(clock.wall() * 1000),
        entropy=os.urandom,
        reset_index=lambda: written_index(settings.data_dir),
    )
