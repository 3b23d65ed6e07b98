"""A proxy that is older than the previous release is refused, shown, and never counts as confirmed."""

import grpc
import pytest
from structlog.testing import capture_logs

from registry.observe import proxies as tracking
from registry.observe.proxies import ConnectedProxy, ProxyStatus
from tests.support.control_plane.mesh_streams import ORDERS, Sidecar, csr, proxy_hello
from tests.support.control_plane.registry import mesh
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import SIDECAR_FEATURES, XDS_FEATURES
from weft.protocol.releases import PREVIOUS_RELEASE, too_old

pytestmark = pytest.mark.invariant("versions")

KEY = "dc1/n1/orders"
LINE = too_old(f"proxy {KEY}", "0.4.0")
ANCIENT_ENVOY = pb.DataPlane(name="envoy", version="0.1.0")


@pytest.fixture
async def subscribe(client):
    """Sends a Hello as the sidecar of orders, which has a certificate and so may be serving."""
    metadata = (await client.credential(ORDERS)).metadata()
    async with client.channel() as channel:
        await mesh(channel).SignCertificate(pb.SignCertificateRequest(csr_der=csr()), metadata=(metadata,))

        async def dial(version, features=SIDECAR_FEATURES, **fields):
            sidecar = Sidecar(channel, metadata)
            await sidecar.call.write(proxy_hello(version, features=features, **fields))
            return sidecar

        yield dial


async def refusal(sidecar):
    assert await sidecar.ended() is grpc.StatusCode.FAILED_PRECONDITION
    return await sidecar.call.details()


async def listed(client):
    rows = (await client.get("/v1/mesh/proxies"))["Proxies"]
    return [(row["State"], row["Version"], row["Refused"]) for row in rows]


@pytest.mark.parametrize("version", ["", "0.1.0", "0.5.0.dev0", "0.5.9"])
async def test_older_proxy_is_refused_and_listed_with_the_line(client, subscribe, version):
    line = too_old(f"proxy {KEY}", version)
    assert await refusal(await subscribe(version)) == line
    assert await listed(client) == [("refused", version, line)]


@pytest.mark.parametrize(
    "version", [PREVIOUS_RELEASE, f"{PREVIOUS_RELEASE}.dev20270105120000+g1a2b3c4d", "7.0.0"]
)
async def test_previous_and_later_releases_are_served(subscribe, version):
    assert (await (await subscribe(version)).delta()).upserts


async def test_xds_client_is_judged_by_its_agents_version(subscribe):
    old = await subscribe("0.4.0", XDS_FEATURES, data_plane=ANCIENT_ENVOY)
    assert await refusal(old) == f"the agent of {LINE}"
    assert (await (await subscribe(PREVIOUS_RELEASE, XDS_FEATURES, data_plane=ANCIENT_ENVOY)).delta()).upserts


async def test_refusal_is_logged_once_for_all_retries(subscribe):
    with capture_logs() as events:
        for _ in range(3):
            await refusal(await subscribe("0.4.0"))
    assert [event["error"] for event in events if event["event"] == "proxy refused"] == [LINE]


async def test_refused_proxy_stays_unconfirmed_after_the_server_has_forgotten_it(
    client, subscribe, monkeypatch
):
    async def reasons():
        places = (await client.get("/v1/mesh/enforcement?service=orders"))["Unconfirmed"]
        return [(place["Name"], place["Reason"]) for place in places]

    await refusal(await subscribe("0.4.0"))
    await client.put("/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "deny"})
    assert await reasons() == [(KEY, LINE)]
    monkeypatch.setattr(tracking, "TOO_OLD_SHOWN_MS", -1)
    assert await reasons() == [(KEY, "it is not connected to a server")]
    assert await listed(client) == [("absent", "", "")]


async def test_refusal_ends_with_an_upgrade(client, subscribe):
    await refusal(await subscribe("0.4.0"))
    upgraded = await subscribe(PREVIOUS_RELEASE)
    await upgraded.delta()
    assert [row[1:] for row in await listed(client)] == [(PREVIOUS_RELEASE, "")]
    assert not client.registry.proxies.too_old


async def test_refusal_ends_with_the_registration(client, subscribe):
    await refusal(await subscribe("0.4.0"))
    await client.put("/v1/agent/service/deregister/orders")
    assert await listed(client) == []


def test_proxy_that_several_servers_refuse_is_listed_once_and_a_stream_wins():
    (told,) = tracking.proxies_response([ProxyStatus(KEY, "", "", 0, refused=LINE, has_left=True)]).proxies
    refusals = [ConnectedProxy(server, tracking._from_message(told)) for server in ("s1", "s2")]
    served = ConnectedProxy("s3", ProxyStatus(KEY, "", "0.4.0", 0))
    assert len(tracking._without_repeated_refusals(refusals)) == 1
    assert tracking._without_repeated_refusals([*refusals, served]) == [served]
