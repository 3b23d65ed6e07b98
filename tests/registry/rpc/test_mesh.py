"""The mesh contract over real gRPC and TLS: credentials, certificates, configuration."""

import asyncio
from typing import Any

import grpc
import orjson
import pytest
from cryptography import x509

from registry.catalog.tables.leaves import leaves_of
from tests.support.control_plane.mesh_streams import ORDERS, SOON_S, WEB, Sidecar, code_of, csr
from tests.support.control_plane.registry import Client, mesh, registration, running_registry
from tests.support.waiting import until
from weft.identity.credential import METADATA_KEY, Credential
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.registration.v1 import registration_pb2


async def sign(client: Client, credential: Credential, request: bytes) -> pb.SignCertificateResponse:
    async with client.channel() as channel:
        call = mesh(channel).SignCertificate(
            pb.SignCertificateRequest(csr_der=request), metadata=(credential.metadata(),)
        )
        answer: pb.SignCertificateResponse = await call
        return answer


def uri_of(leaf_der: bytes) -> list[str]:
    leaf = x509.load_der_x509_certificate(leaf_der)
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return list(names.get_values_for_type(x509.UniformResourceIdentifier))


# Registration


async def test_grpc_registration_matches_http_registration(client: Client) -> None:
    async with client.channel() as channel:
        request = registration_pb2.RegisterRequest(definition_json=orjson.dumps(WEB))
        answer = await registration(channel).Register(request)
        assert answer.credential.instance_key == "dc1/n1/web"
        assert set(await client.get("/v1/agent/services")) == {"web", "web-sidecar-proxy"}
        await registration(channel).Deregister(registration_pb2.DeregisterRequest(service_id="web"))
        assert await client.get("/v1/agent/services") == {}
        again = registration(channel).Deregister(registration_pb2.DeregisterRequest(service_id="web"))
        assert await code_of(again) is grpc.StatusCode.NOT_FOUND
        broken = registration(channel).Register(registration_pb2.RegisterRequest(definition_json=b"{"))
        assert await code_of(broken) is grpc.StatusCode.INVALID_ARGUMENT


# Certificates


@pytest.mark.invariant("credentials")
async def test_names_in_a_csr_are_ignored(client: Client) -> None:
    credential = await client.credential(WEB)
    other = f"spiffe://{credential.trust_domain}/ns/default/dc/dc1/svc/payments"
    answer = await sign(client, credential, csr(other, common_name="payments"))
    own = f"spiffe://{credential.trust_domain}/ns/default/dc/dc1/svc/web"
    assert uri_of(answer.chain_der[0]) == [answer.spiffe_id] == [own]
    assert b"payments" not in answer.chain_der[0]


@pytest.mark.invariant("credentials")
async def test_credential_secret_is_rejected_for_another_instance(client: Client) -> None:
    """Whoever has the secret of web is web, under whatever instance key it is sent."""
    web, orders = await client.credential(WEB), await client.credential(ORDERS)
    mixed = Credential(
        orders.instance_key, web.secret, web.registry_ca_pem, web.registry_addresses, web.trust_domain
    )
    assert await code_of(sign(client, mixed, csr())) is grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.invariant("credentials")
@pytest.mark.parametrize(
    "metadata",
    [(), ((METADATA_KEY, "dc1/n1/web"),), ((METADATA_KEY, "x y"),), (("authorization", "Bearer x"),)],
)
async def test_signing_and_subscribing_require_credential(client: Client, metadata: Any) -> None:
    await client.credential(WEB)
    async with client.channel() as channel:
        signing = mesh(channel).SignCertificate(pb.SignCertificateRequest(csr_der=csr()), metadata=metadata)
        assert await code_of(signing) is grpc.StatusCode.UNAUTHENTICATED
        assert await Sidecar(channel, *metadata).ended() is grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.invariant("server-identity")
async def test_registry_certificate_does_not_chain_to_mesh_root(client: Client) -> None:
    """The registry's certificate is under a root of its own, which is not the mesh's."""
    roots = await client.get("/v1/connect/ca/roots")
    mesh_root = x509.load_pem_x509_certificate(roots["Roots"][0]["RootCert"].encode())
    pinned = x509.load_pem_x509_certificate(client.registry.registry_ca_pem.encode())
    assert mesh_root.public_key() != pinned.public_key()
    pem = roots["Roots"][0]["RootCert"].encode()
    async with grpc.aio.secure_channel(client.registry.grpc, grpc.ssl_channel_credentials(pem)) as channel:
        call = mesh(channel).SignCertificate(pb.SignCertificateRequest(csr_der=csr()), timeout=60)
        assert await code_of(call) in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


async def test_a_csr_that_cannot_be_read_is_refused(client: Client) -> None:
    credential = await client.credential(WEB)
    assert await code_of(sign(client, credential, b"no csr")) is grpc.StatusCode.INVALID_ARGUMENT


@pytest.mark.invariant("signing-rate")
async def test_signing_is_rate_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.identity.issuer.SIGN_PER_S", 1e-6)  # the bucket does not refill meanwhile
    async with running_registry() as client:
        credential = await client.credential(WEB)
        request = csr()
        for _ in range(10):
            await sign(client, credential, request)
        assert await code_of(sign(client, credential, request)) is grpc.StatusCode.RESOURCE_EXHAUSTED
        other = await client.credential(ORDERS)
        assert (await sign(client, other, request)).spiffe_id.endswith("/svc/orders")


async def test_leaf_certificate_is_recorded_before_it_is_returned(client: Client) -> None:
    credential = await client.credential(WEB)
    answer = await sign(client, credential, csr())
    leaf = x509.load_der_x509_certificate(answer.chain_der[0])
    recorded = leaves_of(client.registry.log.view(), credential.instance_key)
    assert [row.serial for row in recorded] == [leaf.serial_number]
    assert answer.not_after_unix_s == int(leaf.not_valid_after_utc.timestamp())


# Configuration


async def test_new_subscription_receives_full_configuration(client: Client) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        await sidecar.delta()
        proxy = sidecar.resources["proxy"].proxy
        assert (proxy.instance_key, proxy.service, proxy.app_port) == ("dc1/n1/web", "web", 8080)
        assert sidecar.resources["upstream/orders"].upstream.bind_port == 9191
        assert {"intentions", "revocations", "endpoints/orders.default.default.dc1"} <= set(sidecar.resources)
        assert f"bundle/{credential.trust_domain}" in sidecar.resources


async def test_delta_contains_only_changed_resources(client: Client) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        await sidecar.delta()
        await client.register(ORDERS)
        delta = await sidecar.delta()
        assert [resource.name for resource in delta.upserts] == [
            "endpoints/orders.default.default.dc1",
        ]
        (endpoint,) = delta.upserts[0].endpoints.endpoints
        assert endpoint.healthy
        await client.put("/v1/connect/intentions/exact?source=x&destination=web", {"Action": "deny"})
        delta = await sidecar.delta()
        assert [resource.name for resource in delta.upserts] == ["intentions"]
        assert not delta.upserts[0].intentions.rules[0].allow


async def test_config_entries_written_over_http_reach_affected_sidecars(
    client: Client,
) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        await sidecar.delta()
        resolver: dict[str, object] = {
            "Kind": "service-resolver",
            "Name": "orders",
            "Subsets": {"v1": {}, "v2": {}},
        }
        splits = [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}]
        route = {"Match": {"HTTP": {"PathPrefix": "/new"}}, "Destination": {"ServiceSubset": "v2"}}
        other: dict[str, object] = {"Kind": "service-splitter", "Name": "other", "Splits": [{"Weight": 100}]}
        entries: list[dict[str, object]] = [
            resolver | {"Redirect": {"Service": "billing"}},
            resolver,
            other,  # wakes nobody here: the next delta is of the one after it
            {"Kind": "service-splitter", "Name": "orders", "Splits": splits},
            {"Kind": "service-router", "Name": "orders", "Routes": [route]},
        ]
        seen = []
        for entry in entries:
            assert await client.put("/v1/config", entry) == b"true"
            if entry is not other:
                await sidecar.delta()
                routes = sidecar.resources["upstream/orders"].upstream.routes
                seen.append([[it.target.split(".")[0] for it in route.splits] for route in routes])
        assert seen == [[["billing"]], [["orders"]], [["v1", "v2"]], [["v2"], ["v1", "v2"]]]
        targets = {name.partition("/")[2] for name in sidecar.resources if name.startswith("target/")}
        assert targets == {"v1.orders.default.default.dc1", "v2.orders.default.default.dc1"}
        assert sidecar.deltas == 5


async def test_sidecar_with_cached_snapshot_receives_only_diff(client: Client) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        first = await Sidecar(channel, credential.metadata()).hello()
        await first.delta()
        held = {name: resource.version for name, resource in first.resources.items()}
        second = await Sidecar(channel, credential.metadata()).hello(
            **(held | {"intentions": "old", "gone": "1"})
        )
        delta = await second.delta(ack=False)
        assert ([r.name for r in delta.upserts], list(delta.removed)) == (["intentions"], ["gone"])


async def test_at_most_one_delta_is_unacknowledged(client: Client) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        first = await sidecar.delta(ack=False)
        for source in ("a", "b", "c"):
            await client.put(
                f"/v1/connect/intentions/exact?source={source}&destination=web", {"Action": "deny"}
            )
        reading = asyncio.ensure_future(sidecar.delta(ack=False))
        done, _ = await asyncio.wait((reading,), timeout=0.1)
        assert not done, "sent before the first was acknowledged"
        await sidecar.ack(first.nonce)
        folded = await reading
        assert len(folded.upserts[0].intentions.rules) == 3


async def test_nacked_delta_is_resent_only_with_next_change(client: Client) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        first = await sidecar.delta(ack=False)
        await sidecar.ack(first.nonce, error="cannot")
        await client.put("/v1/connect/intentions/exact?source=a&destination=web", {"Action": "deny"})
        second = await sidecar.delta()
        assert second.nonce > first.nonce
        assert {"proxy", "intentions"} <= {resource.name for resource in second.upserts}


async def test_write_recompiles_config_only_for_affected_sidecars(client: Client) -> None:
    """A write costs those whom it concerns, however many others listen."""
    credentials = [
        await client.credential({"Name": f"s{n}", "Connect": {"SidecarService": {"Checks": []}}})
        for n in range(20)
    ]
    meshes = client.registry.mesh.pusher.fanout
    async with client.channel() as channel:
        sidecars = [await Sidecar(channel, each.metadata()).hello() for each in credentials]
        for sidecar in sidecars:
            await sidecar.delta()
        before = meshes.compilations
        for n in range(10):
            await client.put(
                "/v1/connect/intentions/exact?source=a&destination=s3", {"Action": ("deny", "allow")[n % 2]}
            )
            await sidecars[3].delta()
            await client.register({"Name": f"unrelated-{n}", "Check": {"TTL": "60s"}})
        assert meshes.compilations - before == 10
        assert [sidecar.deltas for sidecar in sidecars] == [11 if n == 3 else 1 for n in range(20)]


# Withdrawal


@pytest.mark.invariant("revocation")
@pytest.mark.parametrize("how", ["revoked", "deregistered", "replaced"])
async def test_revoking_credential_ends_stream_and_revokes_its_leaf_certs(
    client: Client, how: str, virtual_clock
) -> None:
    web, orders = await client.credential(WEB), await client.credential(ORDERS)
    serial = x509.load_der_x509_certificate((await sign(client, web, csr())).chain_der[0]).serial_number
    async with client.channel() as channel:
        victim = await Sidecar(channel, web.metadata()).hello()
        peer = await Sidecar(channel, orders.metadata()).hello()
        await victim.delta()
        await peer.delta()
        if how == "revoked":
            request = registration_pb2.RevokeCredentialRequest(service_id="web")
            await registration(channel).RevokeCredential(request)
        elif how == "deregistered":
            await client.put("/v1/agent/service/deregister/web")
        else:
            await client.credential(WEB)
        with virtual_clock.within(1):
            assert await victim.ended() is grpc.StatusCode.UNAUTHENTICATED
            await peer.delta()
        (leaf,) = peer.resources["revocations"].revocations.leaves
        assert int.from_bytes(leaf.serial) == serial
        assert leaf.trust_domain == web.trust_domain
    assert await code_of(sign(client, web, csr())) is grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.invariant("revocation")
@pytest.mark.parametrize("ack", [True, False])
async def test_credential_revocation_ends_stream_even_if_no_certificate_was_issued(
    client: Client, ack: bool
) -> None:
    """Nothing moves but the credential itself, and the sidecar may owe an answer."""
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        await sidecar.delta(ack=ack)
        request = registration_pb2.RevokeCredentialRequest(service_id="web")
        await registration(channel).RevokeCredential(request)
        assert await sidecar.ended() is grpc.StatusCode.UNAUTHENTICATED


# Order and bounds


async def test_a_stream_that_does_not_begin_with_hello_is_refused(client: Client) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = Sidecar(channel, credential.metadata())
        await sidecar.ack(1)
        assert await sidecar.ended() is grpc.StatusCode.INVALID_ARGUMENT


async def test_an_instance_without_a_sidecar_has_no_configuration(client: Client) -> None:
    credential = await client.credential({"Name": "plain"})
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        assert await sidecar.ended() is grpc.StatusCode.NOT_FOUND


async def test_streams_per_instance_are_limited_and_slots_are_released(client: Client) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        open_ones = [await Sidecar(channel, credential.metadata()).hello() for _ in range(4)]
        for sidecar in open_ones:
            await sidecar.delta()
        extra = await Sidecar(channel, credential.metadata()).hello()
        assert await extra.ended() is grpc.StatusCode.RESOURCE_EXHAUSTED
        await open_ones[0].call.done_writing()
        assert await open_ones[0].ended() is grpc.StatusCode.OK
        again = await Sidecar(channel, credential.metadata()).hello()
        await again.delta()
        for sidecar in (*open_ones[1:], again):
            sidecar.call.cancel()
        await until(lambda: not any(client.registry.mesh._streams.values()))


async def test_maintenance_check_output_shows_open_requests_of_draining_instance(client: Client) -> None:
    credential = await client.credential(WEB)

    async def output() -> str:
        row = (await client.get("/v1/agent/checks"))["_service_maintenance:web-sidecar-proxy"]
        return str(row["Output"])

    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        await sidecar.delta()
        await client.put("/v1/agent/service/maintenance/web-sidecar-proxy?enable=true")
        while not sidecar.resources["proxy"].proxy.draining:
            await sidecar.delta()
        for requests in (2, 0):
            told = pb.SubscribeRequest(open=pb.Open(requests=requests, begun=7))
            async with asyncio.timeout(SOON_S):
                while await output() != f"{requests} requests open, 7 begun since":
                    await sidecar.call.write(told)
        await client.put("/v1/agent/service/maintenance/web-sidecar-proxy?enable=false")
        while sidecar.resources["proxy"].proxy.draining:
            await sidecar.delta()
        sidecar.call.cancel()
