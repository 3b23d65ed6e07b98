"""UDP, HTTP/2 PING, systemd units, aliases of other nodes, thresholds: with real peers."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest
import uvloop
from aiohttp import web

from registry.catalog.tables.checks import CRITICAL, PASSING, WARNING, CheckDefinition
from registry.host import is_port_free
from registry.local_services.addresses import ANYWHERE
from registry.local_services.probe_udp import probe_udp
from registry.local_services.status import CheckResult
from tests.registry.local_services.probing import SOON, becomes, http_server, prober
from tests.support.control_plane.registry import Client
from tests.support.identity.key_server import KeyServer, answer
from tests.support.identity.pki import self_signed_pem
from tests.support.plugins.external_programs import require
from tests.support.processes import Child, free_port
from tests.support.waiting import until


@pytest.fixture
def udp() -> Iterator[socket.socket]:
    """A bound port that never answers."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound


def port_of(bound: socket.socket) -> int:
    port: int = bound.getsockname()[1]
    return port


async def test_udp_check_passes_when_open_port_does_not_reply(udp: socket.socket) -> None:
    async with prober() as probe:
        outcome = await probe("udp", udp=f"127.0.0.1:{port_of(udp)}")
    assert outcome.status == PASSING
    udp.setblocking(False)
    assert udp.recvfrom(10)[0] == b"", "an empty datagram came"


async def test_a_closed_udp_port_is_critical() -> None:
    async with prober() as probe:
        outcome = await probe("udp", udp=f"127.0.0.1:{free_udp_port()}")
    assert outcome.status == CRITICAL
    assert "refused" in outcome.output


def free_udp_port() -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as bound:
        bound.bind(("127.0.0.1", 0))
        return port_of(bound)


def test_udp_probe_works_on_uvloop(udp: socket.socket) -> None:
    async def both() -> tuple[CheckResult, BaseException]:
        passing = await probe_udp(CheckDefinition(udp=f"127.0.0.1:{port_of(udp)}", timeout_ms=200), ANYWHERE)
        with pytest.raises(ConnectionRefusedError) as refused:
            await probe_udp(CheckDefinition(udp=f"127.0.0.1:{free_udp_port()}"), ANYWHERE)
        return passing, refused.value

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        passing, refused = runner.run(both())
    assert (passing.status, type(refused)) == (PASSING, ConnectionRefusedError)


@asynccontextmanager
async def grpc_server(*, tls: bool) -> AsyncIterator[str]:
    """Any gRPC server answers PINGs: it is HTTP/2."""
    server = grpc.aio.server()
    if tls:
        chain, key = self_signed_pem("localhost")
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, chain)]))
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None)


async def test_https_check_trusts_bundle_of_distribution(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The OpenSSL of the standalone build does not know the bundle."""
    server = await KeyServer(tmp_path).start()
    server.says = answer(b"well")
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    try:
        async with prober() as probe:
            assert "CERTIFICATE_VERIFY_FAILED" in (await probe("http", http=server.uri)).output
            monkeypatch.setattr("weft.kernel.trust.BUNDLES", (server.trust,))
            assert (await probe("http", http=server.uri)).status == PASSING
    finally:
        await server.stop()


async def test_h2ping_check_works_with_and_without_tls() -> None:
    async with grpc_server(tls=True) as secure, grpc_server(tls=False) as plain, prober() as probe:
        assert (await probe("h2ping", h2ping=secure, tls_skip_verify=True)).status == PASSING
        assert (await probe("h2ping", h2ping=plain, h2ping_plaintext=True)).status == PASSING
        unproven = await probe("h2ping", h2ping=secure)
        assert (unproven.status, "CERTIFICATE_VERIFY_FAILED" in unproven.output) == (CRITICAL, True)
        assert (await probe("h2ping", h2ping=plain, tls_skip_verify=True)).status == CRITICAL


@pytest.mark.peer("nghttpd")
async def test_h2ping_check_passes_against_nghttpd() -> None:
    port = free_port()
    with Child([require("nghttpd"), "--no-tls", str(port)]):
        await until(lambda: not is_port_free(port))
        async with prober() as probe:
            outcome = await probe("h2ping", h2ping=f"127.0.0.1:{port}", h2ping_plaintext=True)
        assert outcome.status == PASSING


async def test_h2ping_to_http1_server_is_critical() -> None:
    async with http_server(lambda _: web.Response()) as url, prober() as probe:
        target = url.removeprefix("http://").rstrip("/")
        outcome = await probe("h2ping", h2ping=target, h2ping_plaintext=True)
    assert outcome.status == CRITICAL
    assert "does not speak HTTP/2" in outcome.output


@pytest.mark.invariant("probes")
async def test_udp_and_h2ping_probes_block_metadata_address(metadata_address: str) -> None:
    async with prober() as probe:
        for kind in ("udp", "h2ping"):
            outcome = await probe(kind, **{kind: f"{metadata_address}:80"})
            assert "metadata address" in outcome.output


BOOTED = Path("/run/systemd/system").exists()
SYSTEMCTL = """#!/bin/sh
[ "$1 $2 $3" = "show --property=LoadState,ActiveState,SubState --" ] || exit 9
case "$4" in
  absent*) printf 'LoadState=not-found\\nActiveState=inactive\\nSubState=dead\\n' ;;
  *) printf 'LoadState=loaded\\nActiveState=%s\\nSubState=x\\n' "${4%.service}" ;;
esac
"""


@pytest.mark.parametrize(
    ("unit", "status"),
    [
        ("active.service", PASSING),
        ("reloading", WARNING),
        ("activating", WARNING),
        ("failed", CRITICAL),
        ("inactive", CRITICAL),
        ("absent", CRITICAL),
    ],
)
async def test_os_service_check_maps_systemd_unit_state(
    unit: str, status: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In the words of systemctl 252; one that was booted is asked where there is one."""
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    async with prober() as probe:
        assert (await probe("os_service", os_service=unit)).status == status


@pytest.mark.peer("systemctl")
async def test_os_service_check_parses_real_systemctl_output() -> None:
    async with prober() as probe:
        outcome = await probe("os_service", os_service="no-such-unit-here.service")
    assert outcome.status == CRITICAL
    assert ("no such unit" if BOOTED else "not been booted with systemd") in outcome.output


async def test_alias_check_follows_other_node(client: Client) -> None:
    other = {"Node": "n2", "Address": "127.0.0.2"}
    check = {"Name": "disk", "CheckID": "disk", "Status": "passing"}
    await client.put("/v1/catalog/register", other | {"Service": {"Service": "db"}, "Check": check})
    await client.put("/v1/agent/check/register", {"Name": "far", "AliasNode": "n2", "AliasService": "db"})
    await client.put("/v1/agent/check/register", {"Name": "node", "AliasNode": "n2"})
    await client.put("/v1/agent/check/register", {"Name": "lost", "AliasNode": "n3"})
    for name, status in (("far", PASSING), ("node", PASSING), ("lost", CRITICAL)):
        await becomes(client, name, status)
    full = check | {"Status": "warning", "Output": "full"}
    await client.put("/v1/catalog/register", other | {"Check": full})
    for name in ("far", "node"):
        await becomes(client, name, WARNING)
        assert (await client.get("/v1/agent/checks"))[name]["Output"] == "Aliased check disk failing: full"
    assert (await client.get("/v1/agent/checks"))["lost"]["Output"] == "Node n3 could not be found"


async def test_running_check_honors_success_and_failure_thresholds(client: Client) -> None:
    """Statuses as watchers see them: the first result counts, then two failures warn, four are critical, and
    three successes pass."""
    answers, asked = {"status": 200}, []

    def answer(_: web.BaseRequest) -> web.Response:
        asked.append(answers["status"])
        return web.Response(status=answers["status"])

    thresholds = {"SuccessBeforePassing": 3, "FailuresBeforeWarning": 2, "FailuresBeforeCritical": 4}
    async with http_server(answer) as url:
        await client.register({"Name": "web", "Check": {"HTTP": url, **SOON, **thresholds}})
        await becomes(client, "service:web", PASSING)
        answers["status"] = 500
        await becomes(client, "service:web", WARNING)
        assert asked.count(500) >= 2
        await becomes(client, "service:web", CRITICAL)
        assert asked.count(500) >= 4
        asked.clear()
        answers["status"] = 200
        await becomes(client, "service:web", PASSING)
        assert len(asked) >= 3
