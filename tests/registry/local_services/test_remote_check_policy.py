"""A check that was registered over the network reaches its service and its node, and no loopback.

Everything that listens here listens on loopback, and was started by the test.
"""

import ipaddress
import socket
from dataclasses import replace

import pytest
from aiohttp import web
from multidict import CIMultiDict

from registry.acl.caller import UNRESTRICTED
from registry.api.http.origin import forwarded_for_value, is_local_request
from registry.catalog.state import State
from registry.catalog.tables.checks import CHECKS, CRITICAL, PASSING, Check, CheckDefinition
from registry.local_services import probes
from registry.local_services.addresses import ANYWHERE, AddressPolicy, registered_hosts, restrict_to
from registry.local_services.errors import ForbiddenAddress
from registry.local_services.probes import Prober
from registry.local_services.registrar import Registrar
from tests.registry.local_services.probing import (
    ELSEWHERE,
    SECRET,
    SOON,
    becomes,
    listening,
    output_of,
    register,
)
from tests.support.control_plane.catalog import MemoryCatalog, node, service
from tests.support.control_plane.registry import Client


@pytest.mark.invariant("probes")
@pytest.mark.parametrize(
    "address",
    [
        *("127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1", "64:ff9b::7f00:1", "2002:7f00:1::1"),
        *("10.0.0.6", "192.168.0.1", "fd00::2", "169.254.169.254", "0.0.0.0", "::"),
    ],
)
def test_remotely_registered_check_reaches_only_registered_addresses(address: str) -> None:
    """Also where the service says that it is on loopback."""
    bound = restrict_to(["10.0.0.5", "fd00::1", "127.0.0.1", "::1", "0.0.0.0"])
    for own in ("10.0.0.5", "::ffff:10.0.0.5", "fd00::1"):
        bound.check(own)
    with pytest.raises(ForbiddenAddress):
        bound.check(address)


def test_allowed_hosts_are_service_and_node_addresses() -> None:
    row = Check("n1", "c", "c", service_id="web")
    world = MemoryCatalog.set_up()
    world.register(service("web", address="10.0.0.7"))
    assert registered_hosts(world.state, row) == {"10.0.0.7", node("n1").address}
    assert registered_hosts(world.state, replace(row, node="n2")) == frozenset()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"])
@pytest.mark.parametrize("kind", ["http", "tcp", "grpc", "h2ping", "udp"])
async def test_remotely_registered_check_never_reaches_loopback(kind: str, host: str) -> None:
    async with listening() as (port, seen):
        target = f"http://{host}:{port}/config" if kind == "http" else f"{host}:{port}"
        definition = CheckDefinition(timeout_ms=5000, **{kind: target})  # type: ignore[arg-type]
        row = Check("n1", "c", "c", type=kind, definition=definition, from_elsewhere=True)
        outcome = await Prober().probe(row, ["127.0.0.1", "localhost"])
        assert outcome.status == CRITICAL
        assert "is loopback: a check that was registered over the network" in outcome.output
        assert (seen, SECRET in outcome.output) == ([], False)
        if kind in ("http", "tcp"):
            assert (await Prober().probe(replace(row, from_elsewhere=False))).status == PASSING


class FirstHop(AddressPolicy):
    """Lets one connection through, and then decides."""

    def check(self, text: str) -> None:
        if not HOPS:
            HOPS.append(text)
        else:
            super().check(text)


HOPS: list[str] = []


async def test_address_policy_applies_to_each_redirect_hop(monkeypatch: pytest.MonkeyPatch) -> None:
    HOPS.clear()

    async def reach_of(*_: object) -> AddressPolicy:
        return FirstHop(frozenset([ipaddress.ip_address("10.0.0.5")]))

    async def redirect(_: web.BaseRequest) -> web.Response:
        return web.Response(status=302, headers={"Location": f"http://localhost:{port}/config"})

    monkeypatch.setattr(probes, "address_policy", reach_of)
    runner = web.ServerRunner(web.Server(redirect))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    async with listening() as (port, seen):
        definition = CheckDefinition(timeout_ms=5000, http=f"http://127.0.0.1:{runner.addresses[0][1]}/")
        outcome = await Prober().probe(Check("n1", "c", "c", type="http", definition=definition))
        assert (outcome.status, seen, HOPS) == (CRITICAL, [], ["127.0.0.1"])
    await runner.cleanup()


@pytest.mark.parametrize(
    ("peer", "headers", "here"),
    [
        ("127.0.0.1", {}, True),
        ("::1", {}, True),
        ("::ffff:127.0.0.1", {"X-Forwarded-For": "127.0.0.1"}, True),
        ("10.0.0.9", {}, False),
        ("10.0.0.9", {"X-Forwarded-For": "127.0.0.1"}, False),
        ("127.0.0.1", {"X-Forwarded-For": "127.0.0.1, 10.0.0.9"}, False),
        ("127.0.0.1", {"X-Forwarded-For": "unknown"}, False),
        ("127.0.0.1", {"Forwarded": "for=127.0.0.1"}, False),
        ("127.0.0.1", {"x-forwarded-client-cert": "URI=spiffe://c/ns/default/dc/dc1/svc/web"}, False),
        ("", {}, False),
    ],
)
def test_local_request_is_detected_from_client_address_and_headers(
    peer: str, headers: dict[str, str], here: bool
) -> None:
    assert is_local_request(peer, CIMultiDict(headers)) is here


def test_forwarding_appends_client_address_to_x_forwarded_for() -> None:
    assert forwarded_for_value("127.0.0.1", CIMultiDict()) == "127.0.0.1"
    assert forwarded_for_value("", CIMultiDict({"X-Forwarded-For": "10.0.0.9"})) == "10.0.0.9, unknown"


async def test_only_locally_registered_checks_probe_loopback(client: Client) -> None:
    """By the default Address, and by one on loopback."""
    async with listening() as (port, seen):
        check = {"HTTP": f"http://127.0.0.1:{port}/health", **SOON}
        for name, where in (("web", {}), ("app", {"Address": "127.0.0.1"})):
            await register(client, {"Name": name, "Check": check, **where})
            await becomes(client, f"service:{name}", PASSING)
            await register(client, {"Name": name, "Check": check, **where}, **ELSEWHERE)
            await becomes(client, f"service:{name}", CRITICAL)
            assert "registered over the network" in await output_of(client, f"service:{name}")
        seen.clear()
        body = {"Name": "own", "CheckID": "own", "ServiceID": "web", "Status": PASSING, **check}
        status, _, _ = await client.call("PUT", "/v1/agent/check/register", body, **ELSEWHERE)
        assert status == 200
        await becomes(client, "own", CRITICAL)
        assert seen == []


async def test_locally_registered_sidecar_is_probed_on_loopback(client: Client) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        await register(client, {"Name": "web", "Connect": {"SidecarService": {"Port": port}}})
        await becomes(client, "service:web-sidecar-proxy:1", PASSING)


async def test_remotely_registered_sidecar_is_probed_at_node_address(client: Client) -> None:
    await register(client, {"Name": "web", "Connect": {"SidecarService": {"Port": 21000}}}, **ELSEWHERE)
    row = client.registry.log.view()[CHECKS].get((client.registry.node, "service:web-sidecar-proxy:1"))
    assert row is not None
    assert (row.definition.tcp, row.from_elsewhere) == (f"{client.registry.agent.node.address}:21000", True)


def test_remote_check_is_restricted_if_it_connects() -> None:
    who = Registrar(UNRESTRICTED, is_from_here=False)
    row = Check("n1", "c", "c", definition=CheckDefinition(tcp="10.0.0.1:1"))
    (bound,) = who.restrict([row], (), State())
    assert bound.from_elsewhere
    ttl = replace(row, definition=CheckDefinition(ttl_ms=1000))
    assert who.restrict([ttl], (), State()) == [ttl], "it connects to nothing"


def test_locally_registered_checks_are_unrestricted() -> None:
    row = Check("n1", "c", "c", definition=CheckDefinition(http="http://127.0.0.1/"))
    assert Registrar(UNRESTRICTED, is_from_here=True).restrict([row], (), State()) == [row]
    ANYWHERE.check("127.0.0.1")
