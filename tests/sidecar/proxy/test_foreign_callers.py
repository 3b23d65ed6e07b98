"""A caller from another cluster has a name of its own, and is trusted only within bounds."""

from dataclasses import replace

import pytest

from sidecar.config.admission import Abort, Admission, Fault, RateLimit
from sidecar.config.snapshot import Address, Rule
from sidecar.config.traffic import HttpMatch, PeerDomain
from sidecar.control_plane.measurements import LoadMeter
from tests.support.data_plane.cross_cluster_proxies import Border
from tests.support.data_plane.proxy_engines import EngineMesh, inbound_port
from tests.support.data_plane.scripted import Calls, Peer, serves
from tests.support.protocols.wire import dial
from tests.support.waiting import until
from weft.protocol.tap_query import parse_tap

OURS, THEIRS = Rule("ours", "*", "west.weft", "", True), Rule("theirs", "web", "east.weft", "", True)


async def orders(border: Border, **inbound):
    """West's engine, the calls of its own `web`, and those of east's."""
    west = border.west
    app = await Peer(west, serves(), plain=True).start()
    border.closing.callback(app.close)
    snapshot = west.snapshot("orders", app=Address("127.0.0.1", app.port), rules=(OURS, THEIRS))
    engine = await west.engine(replace(snapshot, inbound=replace(snapshot.inbound, **inbound)))
    own = await dial(inbound_port(engine), ssl=west.tls("web").client)
    border.closing.callback(own.close)
    return engine, Calls(own), await border.call(await border.imported([inbound_port(engine)], gateways=1))


@pytest.mark.invariant("peer-names")
@pytest.mark.parametrize("source", ["web", "web@east"])
@pytest.mark.parametrize("rule", ["limit", "fault"])
async def test_limits_and_faults_distinguish_local_and_peer_callers(
    border: Border, rule: str, source: str
) -> None:
    match = HttpMatch(sources=(source,))
    limit, fault = RateLimit("l", 1e-6, 1, match), Fault("f", 10**6, match, abort=Abort(429, 8), ends_s=1e12)
    admission = Admission(limits=(limit,)) if rule == "limit" else Admission(faults=(fault,))
    _, own, foreign = await orders(border, admission=admission)
    for name, calls in (("web", own), ("web@east", foreign)):
        await calls.make()
        assert (await calls.status() != "0") == (name == source)


@pytest.mark.invariant("peer-names")
async def test_metrics_and_taps_include_peer_cluster_name(border: Border) -> None:
    engine, own, foreign = await orders(border)
    called, calling = LoadMeter(engine.telemetry), LoadMeter(border.web.telemetry)
    with engine.sinks.open_tap(parse_tap("source=web@east").filter, 100) as tap:
        await own.make()
        await foreign.make()
        assert [it.to_json()["source"] for it in tap.take_queued()] == ["web@east"]
    assert {it.peer for it in called.collect().calls} == {"web", "web@east"}
    assert {it.peer for it in calling.collect().calls} == {"orders@west"}


async def test_local_wildcard_intention_and_default_allow_do_not_admit_peer_callers(border: Border) -> None:
    _, own, foreign = await orders(border, rules=(OURS,), default_allow=True)
    assert (await own.status(), await foreign.status()) == ("0", "7")


@pytest.mark.parametrize("change", ["revoked", "unpeered", "too old", "grows too old"])
async def test_peer_connection_closes_when_no_longer_trusted(border: Border, change: str) -> None:
    engine, own, foreign = await orders(border)
    west = border.west
    assert (await own.status(), await foreign.status()) == ("0", "0")
    (conn,) = (it for it in engine.inbound.connections if it.tls_peer.cluster)
    if change == "revoked":
        engine.rotate_tls(west.tls("orders", revoked=frozenset((conn.tls_peer.serial_key,))))
    elif change == "unpeered":
        engine.rotate_tls(EngineMesh.tls(west, "orders"))
    else:
        west.clock.ahead_s = 700 if change == "too old" else 0
        engine.rotate_tls(west.tls("orders", leaf_age_max_s=600))
        assert conn.closing == (change == "too old")
        west.clock.ahead_s = 700
    await until(lambda: not border.via(), "the connection ends")
    assert (await own.status(), await foreign.status()) == ("0", "14")


async def test_repeered_cluster_is_reported_under_new_name(border: Border) -> None:
    engine, _, foreign = await orders(border)
    await foreign.make()
    engine.rotate_tls(replace(border.west.tls("orders"), peers={"east.weft": PeerDomain("orient")}))
    await until(lambda: not border.via(), "the connection ends")
    await foreign.make()
    assert "web@orient" in {it.source for it in engine.telemetry.all_series}
