"""Scenarios of keep-alives."""

from functools import partial

from tests.e2e.data_planes.data_plane_mesh import (
    CALL_S,
    CLIENTS,
    ENVOY_TO_SERVERS,
    GET,
    LANGUAGES,
    PROXIED,
    PROXIES,
)
from tests.e2e.data_planes.scenarios.shared import ALL, CALLERS, UNAVAILABLE, Difference, hold_calls, scenario
from tests.support.waiting import eventually

QUIET_MS = 11_000  # a gRPC client sends its first PING after 10 s, and Envoy one in each second


def is_connected(link):
    return set(link.calls(3)) in ({"c"}, {"ok"})


def call_through_relays(mesh, columns):
    """Callers must connect again. A new connection has at least half of a certificate's life before it."""
    mesh.entry("service-defaults", "web", KeepAliveTimeout="3s")
    mesh.resolve("c")
    mesh.until(is_connected, columns)
    for relay in mesh.relays.values():
        relay.close_connections()


def forget_flows(mesh, columns, *, acknowledges):
    """An open call fails before its deadline, and a new connection takes the next one."""
    call_through_relays(mesh, columns)
    mesh.until(is_connected, columns)
    held = hold_calls(mesh, columns, "c")
    for plane in PROXIES:
        mesh.relays[plane].forget(acknowledges=acknowledges)
    yield lambda link: (held[link.column].result(), link.call())
    for plane in PROXIES:
        mesh.apps[plane, "c"].release()
        mesh.relays[plane].close_connections()


NEEDS_OPTIONS = "The application must set [keep-alive options](../guides/proxyless-grpc.md#keep-alives)."


@scenario(
    "Leave a dead connection",
    (UNAVAILABLE, "c"),
    Difference(CLIENTS, (UNAVAILABLE, "c"), "option", NEEDS_OPTIONS, "KeepAliveTimeout"),
)
def dead_connection(mesh):
    yield from forget_flows(mesh, CALLERS, acknowledges=True)


@scenario("Leave a dead connection by TCP alone where gRPC is declared", (UNAVAILABLE, "c"), columns=PROXIED)
def dead_connection_to_grpc(mesh):
    mesh.put("defaults", Protocol="grpc")
    yield from forget_flows(mesh, PROXIED, acknowledges=False)


@scenario("A quiet stream outlives the keep-alives", True, columns=ALL + ENVOY_TO_SERVERS)
def quiet_stream(mesh):
    """A gRPC server would end the stream at Envoy's fourth PING."""

    def wait_quietly(link):
        eventually(partial(is_connected, link), f"{link.column} has connected again", CALL_S)
        return link.call(GET, ("wait-ms", str(QUIET_MS)))

    mesh.put("defaults", planes=LANGUAGES, Protocol="grpc")
    call_through_relays(mesh, ALL + ENVOY_TO_SERVERS)
    replies = mesh.each(wait_quietly, ALL + ENVOY_TO_SERVERS)
    yield lambda link: replies[link.column] in ("c", "ok") or replies[link.column]
