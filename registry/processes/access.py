"""A server's access control, made from its settings."""

import os

from weft.kernel.clock import Clock

from ..identity.authenticator import Authenticator, Secrets
from ..identity.bootstrap_reset import written_index
from .settings import ServerSettings


def authenticator_of(settings: ServerSettings, secrets: Secrets, clock: Clock) -> Authenticator | None:
    """Returns None if access control is off."""
    if settings.acl is None:
        return None
    return Authenticator(
        secrets=secrets,
        datacenter=settings.datacenter,
        default_allow=settings.acl.default_allow,
        now_ms=lambda: int(clock.wall() * 1000),
        entropy=os.urandom,
        reset_index=lambda: written_index(settings.data_dir),
    )
