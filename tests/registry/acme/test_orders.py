"""Certificates by ACME: the schedule, the rules of the log, and orders from Pebble."""

import asyncio
import json
import ssl
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from registry.acme import renewer
from registry.catalog.tables.acme_orders import (
    ACME_ORDERS,
    ORDER_TIMEOUT_MS,
    AcmeOrder,
    get_order,
    set_acme_order,
)
from tests.support.control_plane.acl_registry import guarded_registry
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from tests.support.control_plane.proxy_world import put
from tests.support.data_plane.ingress import gateway, listener, pair_for, route, rule, running_edge
from tests.support.faults.multi_address_hosts import CLOSED, resolve
from tests.support.identity.key_server import OUTSIDE_NAME, answer
from tests.support.other_programs.forward_proxy import ForwardProxy
from tests.support.plugins.external_programs import require
from tests.support.processes import Child, free_port, wait_for_port
from tests.support.waiting import until
from weft.identity.tls import https_server_context
from weft_doctor import certificates

HOUR_MS = 3600_000
PROOF = "/.well-known/acme-challenge/" + "t" * 43


def ordered(port=1, host="localhost", **more):
    directory = {"Directory": f"https://127.0.0.1:{port}/dir", "CACertificates": pair_for("ca")[0].decode()}
    return {
        "Kind": "acme-certificate",
        "Name": "shop",
        "Hostnames": [host],
        "AcceptTerms": True,
        **directory,
        **more,
    }


def test_only_one_acme_order_runs_at_a_time():
    world = MemoryCatalog.set_up()
    for name in "ab":
        put(world, "acme-certificate", name, **ordered(host=name, Name=name))
    first = AcmeOrder("a", tried_ms=1000, is_running=True)
    world.do(set_acme_order(stamp(), first))
    world.attempt(set_acme_order(stamp(), replace(first, name="b")))
    assert len(world.state[ACME_ORDERS]) == 1
    world.do(
        set_acme_order(
            stamp(1000 + ORDER_TIMEOUT_MS), replace(first, name="b", tried_ms=1000 + ORDER_TIMEOUT_MS)
        )
    )


@pytest.fixture
async def edge(tmp_path, monkeypatch):
    monkeypatch.setattr(renewer, "POLL_INTERVAL_S", 0.05)
    async with running_edge(tmp_path) as it:
        it.tls, named = free_port(), {"Certificates": [{"Kind": "acme-certificate", "Name": "shop"}]}
        listeners = listener(it.port, RedirectToHTTPS=True), listener(it.tls, Name="tls", TLS=named)
        await it.write(gateway(*listeners), route(rule()))
        it.row = lambda: get_order(it.client.registry.log.view(), "shop")
        yield it


async def doctor(edge):
    remedies = type("Remedies", (), {"run_weft": str})
    (finding,) = certificates.check_acme_orders(
        await edge.client.get(certificates.PATH), datetime.now(UTC), remedies
    )
    return f"{finding.level}: {finding.text}"


async def test_ca_rate_limit_is_respected_and_reported(edge):
    async def limited(_request):
        problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many\norders"}
        return web.json_response(problem, status=429, headers={"Retry-After": "7200"})

    server = RawTestServer(limited)
    await server.start_server(ssl=https_server_context(*pair_for("ca")))
    edge.stack.push_async_callback(server.close)
    await edge.write(ordered(server.port))
    await until(lambda: edge.row().error, "the order fails")
    assert edge.row().pause_ms == 2 * HOUR_MS
    assert (
        "problem: acme-certificate shop is not issued: the authority refuses: too many orders"
        in await doctor(edge)
    )
    metrics = (await edge.client.call("GET", "/v1/agent/metrics?format=prometheus"))[-1]
    assert b'weft_acme_failing{certificate="shop"} 1' in metrics


async def test_refusal_of_proxy_is_reported_with_its_remedy(edge, monkeypatch):
    proxy = await ForwardProxy().start()
    edge.stack.push_async_callback(proxy.stop)
    proxy.says = answer(b"", "407 Proxy Authentication Required")
    monkeypatch.setenv("https_proxy", f"http://ann:hunter2@{proxy.address}")
    monkeypatch.setenv("no_proxy", "localhost")
    resolve(monkeypatch, CLOSED, name=OUTSIDE_NAME)
    await edge.write(ordered(Directory=f"https://{OUTSIDE_NAME}/dir"))
    await until(lambda: edge.row().error, "the order fails")
    assert edge.row().error == (
        f"the leader cannot reach https://{OUTSIDE_NAME}/dir: the proxy {proxy.address} "
        "requires authentication (status 407): check the user and password in https_proxy"
    )


async def test_second_acme_entry_cannot_claim_same_hostname_or_its_challenges(edge):
    await edge.write(ordered(free_port()))
    status, *_, text = await edge.client.call("PUT", "/v1/config", ordered(host="LocalHost.", Name="other"))
    assert status != 200 and b"belongs to acme-certificate 'shop'" in text
    await until(lambda: edge.row().thumbprint, "the account exists")
    await edge.write(ordered(free_port(), "other.test", Name="other"))
    assert (await edge.get(PROOF, {"Host": "localhost"})).body.decode().endswith(f"t.{edge.row().thumbprint}")
    assert (await edge.get(PROOF, {"Host": "other.test"})).status == 404


async def test_team_cannot_create_certificate_or_route_for_hostname_of_other_team():
    async with guarded_registry() as guarded:
        rights = 'service "blog" { policy = "write" intentions = "write" }\nmesh = "read"'
        team, host = await guarded.secret(rights), "shop.test"
        for entry in (
            ordered(host=host, Name="blog"),
            route(rule("/", "blog"), Name="blog", Hostnames=[host]),
        ):
            assert (await guarded.call("PUT", "/v1/config", entry, team))[0] == 403
            await guarded.told("PUT", "/v1/config", entry)


@pytest.mark.system
@pytest.mark.peer("pebble")
async def test_pebble_issues_and_renews_and_certificate_survives_ca_outage(edge, tmp_path):
    async def served():
        await edge.write()
        return await asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", edge.tls))

    port, pair, config = free_port(), tmp_path / "pair.pem", tmp_path / "pebble.json"
    pair.write_bytes(b"".join(pair_for("ca")))
    files = {"certificate": str(pair), "privateKey": str(pair), "certificateValidityPeriod": 12}
    config.write_text(
        json.dumps({"pebble": {"listenAddress": f"127.0.0.1:{port}", "httpPort": edge.port, **files}})
    )
    settings = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    with Child(
        [require("pebble"), "-config", config], tmp_path / "pebble.log", graceful=False, env=settings
    ) as pebble:
        await asyncio.to_thread(wait_for_port, pebble, port)
        await edge.write(ordered(port))
        await until(lambda: edge.row().chain or edge.row().error, "the order ends")
        assert (await doctor(edge)).startswith("ok")
        first = await served()
        await until(lambda: first not in edge.row().chain, "it is renewed")
    await until(lambda: edge.row().error, "the next renewal fails")
    assert "failed to renew; the old one is valid until" in await doctor(edge)
    assert first != await served() in edge.row().chain
    assert "PRIVATE KEY" not in edge.row().private_key + edge.row().account_key
    await edge.delete("acme-certificate/shop")
    assert not edge.row().private_key
