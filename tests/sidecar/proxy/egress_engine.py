"""An engine with egress rules."""

import contextlib
import dataclasses
from collections.abc import AsyncIterator

from sidecar.config.snapshot import Egress, EgressRule
from sidecar.proxy.engine import Engine
from tests.support.data_plane.proxy_engines import LOOPBACK, EngineMesh


@contextlib.asynccontextmanager
async def proxy(*rules: EgressRule, default_allow: bool = False) -> AsyncIterator[Engine]:
    mesh = EngineMesh()
    try:
        egress = Egress(LOOPBACK, rules, default_allow)
        yield await mesh.engine(dataclasses.replace(mesh.snapshot("web"), egress=egress))
    finally:
        await mesh.close()
