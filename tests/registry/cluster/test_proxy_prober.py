"""Which answers to the leader's probe prove that a node's machine runs."""

import asyncio
import errno
from datetime import UTC, datetime
from unittest.mock import AsyncMock

import pytest

from registry.catalog.tables.credentials import mint_credential, record_leaf
from registry.cluster.proxy_prober import ProxyProber
from tests.support.control_plane.catalog import MemoryCatalog, digest, service, stamp
from tests.support.identity.pki import Domain
from weft.identity import tls
from weft.kernel import dialling

pytestmark = pytest.mark.real_time
INSTANCE, NEVER_MS = "dc1/vm-1/web", 10**13


@pytest.mark.parametrize(
    ("holder", "running"),
    [
        ("itself", {"vm-1"}),
        ("successor", set()),
        ("stranger", set()),
        ("nobody", set()),
        ("unknown", {"vm-1"}),
    ],
)
async def test_only_a_handshake_with_the_instances_own_leaf_counts(holder, running, monkeypatch):
    ours, theirs = Domain(now=datetime.now(UTC)), Domain(now=datetime.now(UTC))
    own = ours.leaf()
    leaf = {"successor": ours.leaf(), "stranger": theirs.leaf()}.get(holder, own)  # theirs has our serial
    context = tls.server_context(leaf.chain_pem, leaf.key_pem, [ours.root_pem])
    async with await asyncio.start_server(print, "127.0.0.1", 0, ssl=context) as proxy:
        world, port = MemoryCatalog.set_up(), proxy.sockets[0].getsockname()[1]
        world.register(service("web", on="vm-1", address="127.0.0.1", port=port), on="vm-1")
        world.do(mint_credential(stamp(), INSTANCE, digest("web")))
        world.do(record_leaf(stamp(), INSTANCE, digest("web"), own.issued.serial, NEVER_MS))
        if holder == "nobody":
            proxy.close()
        if holder == "unknown":  # the leader cannot dial
            error = OSError(errno.EMFILE, "Too many open files")
            monkeypatch.setattr(dialling, "create_connection", AsyncMock(side_effect=error))
        prober = ProxyProber(lambda: world.state, lambda: ours.root_pem)
        assert await prober.find_running(["vm-1", "vm-2"]) == running
