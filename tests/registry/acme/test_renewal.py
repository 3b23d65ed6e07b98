"""Orders, renewal information and forced renewals, as a gateway's clients and its operator see them."""

import asyncio
import os
import threading
import time
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from aiohttp import web

from ca.sealing import Keyring, OperatorKey
from registry.acme import client, renewer, schedule
from registry.acme.schedule import RenewalInfo
from registry.catalog.tables.retired_keys import RETIRED_KEYS
from registry.catalog.tables.spare_certificates import SPARES
from registry.config_entries.kinds import entry_from_json
from registry.identity.certificate_keys import CertificateKeys
from tests.support.data_plane.ingress import running_edge
from tests.support.identity.acme import (
    ACME,
    AcmeGateway,
    Authority,
    chain_for,
    inline,
    ordered,
    presented,
    problem,
    site,
)
from tests.support.waiting import until
from weft.identity.site_certificates import parse_leaf
from weft.kernel.timestamps import rfc3339


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    monkeypatch.setattr(renewer, "POLL_INTERVAL_S", 0.02)
    monkeypatch.setattr(renewer, "PROPAGATION_S", 0)
    monkeypatch.setattr("weft_cli.client.renewal.POLL_S", 0.02)
    async with AsyncExitStack() as stack:
        authority = Authority()
        await authority.start(stack)
        async with running_edge(tmp_path) as edge:
            gateway = AcmeGateway(edge)
            gateway.authority = authority
            gateway.entry = lambda name, *hosts: ordered(name, *hosts, port=authority.port)
            await edge.write(site("a.test", "b.test"))
            yield gateway
        # `ssl` leaks a socket whose server stops before the handshake.
        await until(
            lambda: all(thread.name != "acme" for thread in threading.enumerate()), "the last request ends"
        )


async def issue(shop, *hosts):
    await shop.edge.write(shop.entry("one", *hosts), shop.gateway("one"))
    return await until(lambda: shop.row("one").chain)


def window(start_s, end_s, **headers):
    times = {"start": rfc3339(time.time() + start_s), "end": rfc3339(time.time() + end_s)}
    return web.json_response({"suggestedWindow": times}, headers=headers)


def test_certificate_id_matches_rfc9773_example():
    issuer = bytes.fromhex("69885B6B87464041E1B37B847BA0AE2CDE01C8D4")  # RFC 9773, 4.1
    chain = chain_for("a", serial=0x87654321, issuer_id=issuer)
    assert client.certificate_id(chain) == "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"


@pytest.mark.real_time
async def test_invalid_acme_renewal_info_yields_no_renewal_window():
    async def asked(advise):
        authority.advise = advise
        entry = entry_from_json(ordered("one", port=authority.port) | {"Hostnames": ["a"]})
        return await asyncio.to_thread(client.fetch_renewal_info, entry, chain_for("a"), threading.Event())

    async with AsyncExitStack() as stack:
        await (authority := Authority()).start(stack)
        assert await asked(None) == RenewalInfo()
        assert (await asked(lambda: window(1, 9, **{"Retry-After": "120"}))).retry_after_ms == 120_000
        for advise, is_temporary in (
            (lambda: window(9, 1), False),
            (lambda: web.json_response({"suggestedWindow": {"start": 1}}), False),
            (lambda: web.Response(text="<html>"), False),
            (lambda: problem(404, "malformed"), False),
            (lambda: web.Response(status=503), True),
        ):
            advice = await asked(advise)
            assert (advice.window, bool(advice.error), advice.is_temporary) == (None, True, is_temporary)
    assert (await asked(None)).is_temporary


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.system
async def test_suggested_renewal_window_in_the_past_triggers_immediate_renewal(shop, is_replaced):
    authority = shop.authority
    authority.advise = lambda: window(-9, -1) if len(authority.asked) == 1 else window(1000, 2000)
    authority.refuse = lambda it: (
        problem(409, "alreadyReplaced") if is_replaced and "replaces" in it else None
    )
    await issue(shop, "a.test")
    await until(lambda: shop.row("one").window_start_ms > time.time() * 1000)
    assert [it.get("replaces") for it in authority.orders] == [
        None,
        authority.asked[0],
        *[None] * is_replaced,
    ]
    assert authority.asked[1:] == [client.certificate_id(await shop.presented("a.test"))]
    status = (await shop.edge.client.get(f"/v1/config/{ACME}/one"))["Status"]
    assert status["SuggestedWindowStart"] <= status["NextOrder"] <= status["SuggestedWindowEnd"]


@pytest.mark.parametrize(
    "blame",
    [
        {"detail": 'Cannot issue for "b.test".'},
        {"subproblems": [{"identifier": {"type": "dns", "value": "b.test"}}]},
    ],
)
@pytest.mark.system
async def test_rejected_hostname_is_omitted_from_order(shop, blame, capsys):
    shop.authority.refuse = lambda it: (
        problem(400, "rejectedIdentifier", **blame) if "b.test" in it["hosts"] else None
    )
    assert await issue(shop, "a.test", "b.test") == await shop.presented("a.test")
    assert shop.authority.orders == [{"hosts": ["a.test", "b.test"]}, {"hosts": ["a.test"]}]
    assert await shop.weft("doctor") == 1
    said = capsys.readouterr().out
    assert "its orders leave out b.test" in said and f"b.test:{shop.port} at api-gateway edge" in said


@pytest.mark.system
async def test_forced_renewal_reports_whether_old_key_is_gone(shop, capsys):
    first = await issue(shop, "a.test", "b.test")
    await shop.edge.write(shop.entry("one", "a.test", "b.test") | {"Meta": {"edit": "retires the key"}})
    shop.authority.refuse = lambda _: problem(500, "serverInternal", detail="down")
    assert await shop.weft("gateway", "renew", "one") == 1
    assert "the old key is still in use: the authority refuses: down" in capsys.readouterr().err
    assert await shop.presented("a.test") == first
    shop.authority.refuse = lambda _: None
    assert await shop.weft("gateway", "renew", "one") == 0
    assert await presented(shop.port, "a.test") == shop.row("one").chain != first
    assert "replaces" not in shop.authority.orders[-1]
    assert not any(it.chain for it in shop.edge.client.registry.log.view()[RETIRED_KEYS].values())


async def interrupted(shop, attempts):
    """Stores an order as a former leader left it."""
    registry, entry = (
        shop.edge.client.registry,
        entry_from_json(shop.entry("one") | {"Hostnames": ["a.test"]}),
    )
    await shop.edge.write(shop.entry("one", "a.test"))
    row = schedule.mark_started(entry, shop.row("one"), registry._writer.now_ms())
    await registry.renewer._save_order(replace(row, attempts=attempts))
    await shop.edge.write(shop.gateway("one"))
    return entry


async def test_interrupted_first_acme_order_is_retried_immediately(shop):
    await interrupted(shop, 1)
    assert await until(lambda: shop.row("one").chain) == await shop.presented("a.test")


async def test_forced_renewal_skips_backoff_after_interrupted_order(shop):
    await interrupted(shop, 2)
    await until(lambda: shop.row("one").error)
    status = (await shop.edge.client.get(f"/v1/config/{ACME}/one"))["Status"]
    assert (status["Ordering"], status["Error"], shop.authority.orders) == (False, schedule.INTERRUPTED, [])
    assert await shop.weft("gateway", "renew", "one") == 0


async def test_acme_order_finished_by_former_leader_is_still_stored(shop):
    entry, outcome = await interrupted(shop, 2), client.OrderResult(chain=chain_for("a.test"), key="key")
    await until(lambda: shop.row("one").error)
    await shop.edge.client.registry.renewer._record_result(
        entry, entry.hosts, shop.row("one").tried_ms, outcome
    )
    assert (shop.row("one").chain, shop.row("one").error) == (outcome.chain, "")


async def test_doctor_reports_serving_gateway_disconnected_from_registry(shop, capsys):
    replica = {"Kind": "api-gateway", "Name": "edge"}
    await shop.edge.client.register(replica | {"ID": "unchecked"})
    for name, status in (("cut-off", "passing"), ("starting", "critical")):
        await shop.edge.client.register(replica | {"ID": name, "Check": {"TTL": "1h", "Status": status}})
    assert await shop.weft("doctor") == 1
    (said,) = (it for it in capsys.readouterr().out.splitlines() if "connected to the registry" in it)
    assert said.startswith("problem  the api-gateway dc1/n1/cut-off is not connected")


@pytest.mark.parametrize("is_spare", [False, True])
@pytest.mark.system
async def test_forced_renewal_also_retires_old_key_served_for_other_acme_entry(shop, is_spare):
    first = await issue(shop, "a.test", "b.test", "c.test")
    shop.authority.refuse = lambda it: (
        None if is_spare and it["hosts"] == ["a.test"] else problem(500, "serverInternal")
    )
    await shop.edge.write(
        shop.entry("one", "a.test"), shop.entry("two", "b.test"), shop.gateway("one", "two")
    )
    await until(lambda: shop.row("two").error and (shop.row("one").error or shop.row("one").chain != first))
    assert await shop.presented("b.test") == await shop.presented("c.test") == first
    shop.authority.refuse = lambda _: None
    assert await shop.weft("gateway", "renew", "two") == 0
    assert first not in [await presented(shop.port, f"{it}.test") for it in "abc"]


@pytest.mark.system
async def test_forced_renewal_reports_certificates_it_could_not_replace(shop, capsys, monkeypatch):
    monkeypatch.setattr("weft_cli.client.renewal.REPLICAS_S", 0)
    await issue(shop, "a.test")
    await shop.edge.write(inline("old", "a.test"), shop.gateway("old", "one"), shop.entry("unused", "c.test"))
    await shop.edge.client.register({"Kind": "api-gateway", "Name": "edge", "ID": "cut-off"})
    for name, words in (
        ("one", ["/cut-off has not received it", "gets inline-certificate old instead"]),
        ("old", ["to replace an inline one"]),
        ("unused", ["no listener uses"]),
    ):
        assert await shop.weft("gateway", "renew", name) != 0
        said = capsys.readouterr().err
        assert all(it in said for it in words), said


@pytest.mark.parametrize(
    ("days", "said", "is_valid"),
    [
        ((-1, 90), "ok       each gateway host has a valid certificate", True),
        ((-80, 10), "inline-certificate old expires at", True),
        ((-90, -1), "because inline-certificate old expired at", False),
        ((1, 90), "because inline-certificate old is not valid before", False),
    ],
)
async def test_doctor_status_and_metrics_report_certificate_served_per_host(
    shop, capsys, days, said, is_valid
):
    expired = inline("older", "a.test", days=(-90, -9))
    await shop.edge.write(expired, inline("old", "a.test", "b.test", days=days), shop.gateway("older", "old"))
    await shop.weft("doctor")
    assert said in capsys.readouterr().out
    status = (await shop.edge.client.get("/v1/config/api-gateway/edge"))["Status"]
    assert [it["Status"] for it in status["Conditions"]] == ["True", "True", str(is_valid)]
    gauges = (await shop.edge.client.get("/v1/agent/metrics"))["Gauges"]
    ends = {it["Labels"]["host"]: it["Value"] for it in gauges if "site.certificate_expiry" in it["Name"]}
    assert ends == {it: parse_leaf(await shop.presented(it)).not_after for it in ("a.test", "b.test")}


async def test_fallback_certificate_is_resealed_on_operator_key_rotation(shop):
    registry, old = shop.edge.client.registry, inline("old", "a.test")
    await shop.edge.write(old, shop.gateway("old"), ordered("one", "a.test"), shop.gateway("one"))
    await shop.edge.delete("inline-certificate/old")
    assert await shop.presented("a.test") == old["Certificate"]
    new = OperatorKey(b"n" * 32)
    await CertificateKeys(Keyring([new, *registry.renewer._keys._keyring.keys]), os.urandom).reseal(
        registry._writer
    )
    (spare,) = (state := registry.log.view())[SPARES].values()
    assert (
        CertificateKeys(Keyring([new]), os.urandom).open(state, "old", spare.private_key) == old["PrivateKey"]
    )
