"""Shows a leaf to each data plane, as a client and as a server, and reports who accepts it."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import grpc

from tests.e2e.data_planes.apps import GrpcApp
from tests.e2e.data_planes.data_plane_mesh import GET
from tests.e2e.data_planes.relay import running_relay
from tests.support.protocols.raw_h2 import Refused, client_context, raw_connection
from tests.support.waiting import eventually

CALL = (":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", GET)
GRPC = ("content-type", "application/grpc"), ("te", "trailers")
EMPTY_MESSAGE = bytes(5)
NAME = "probe"


def true_leaf(cluster, service):
    """A chain and its key."""
    leaf = cluster.agent.ok("GET", f"/v1/agent/connect/ca/leaf/{service}")
    return leaf["CertPEM"], leaf["PrivateKeyPEM"]


def servers_accept(clusters, folder, leaf):
    """Whether each called data plane serves a client with this leaf."""
    context = client_context(folder, *(it.encode() for it in leaf))

    async def serves(port):
        try:
            async with raw_connection(port, context) as client:
                answer = await client.answer(client.send([*CALL, *GRPC], body=EMPTY_MESSAGE))
        except Refused:
            return False
        return answer.get("grpc-status") == "0"

    return {
        f"{name} {plane}": asyncio.run(serves(relay.onward_port))
        for name, cluster in clusters.items()
        for plane, relay in cluster.relays.items()
    }


def client_accepts(east, link, make_leaf, expected):
    """Whether the link's caller sends a call to a server whose leaf `make_leaf` derives from the true one.

    A refusal counts only after the caller has connected twice, so that it has given up one handshake. The
    instance may take a while to reach the caller, so an `expected` answer is waited for.
    """
    service = f"probe-{link.column.callee.partition('@')[0]}"
    with _probe(east, service, make_leaf(true_leaf(east, service))) as (app, relay):

        def has_decided():
            return link.call(service="probe") == NAME or (not expected and relay.accepted >= 2)

        eventually(has_decided, f"{link.column} connects to the probe")
    return bool(app.attempts.total())


@contextlib.contextmanager
def _probe(cluster, service, leaf):
    """A new instance at a new port, so that no caller still backs off from an earlier refusal."""
    app, (chain, key), instance = GrpcApp(NAME), leaf, uuid4().hex
    with contextlib.ExitStack() as stack:
        stack.callback(app.stop)
        server = grpc.server(stack.enter_context(ThreadPoolExecutor(2)), [app])
        credentials = grpc.ssl_server_credentials([(key.encode(), chain.encode())])
        relay = stack.enter_context(running_relay(server.add_secure_port("127.0.0.1:0", credentials)))
        server.start()
        stack.callback(lambda: server.stop(None).wait())
        sidecar = {"Port": relay.port, "Checks": [{"Name": "always", "TTL": "1h", "Status": "passing"}]}
        definition = {"ID": instance, "Name": service, "Port": 1, "Connect": {"SidecarService": sidecar}}
        cluster.agent.ok("PUT", "/v1/agent/service/register", definition)
        stack.callback(cluster.agent.ok, "PUT", f"/v1/agent/service/deregister/{instance}")
        yield app, relay
