"""Scenarios of operations."""

import time
from functools import partial

from tests.e2e.data_planes.data_plane_mesh import (
    LEAF_TTL_S,
    PROXIED,
    PROXIES,
)
from tests.e2e.data_planes.scenarios.shared import (
    ALL,
    CALLERS,
    CERTIFICATE,
    DENIED,
    FROM_GO,
    UNAVAILABLE,
    Difference,
    hold_calls,
    scenario,
    verdicts,
)

GO_RACE = "unknown cluster selected for RPC"  # still possible if a busy machine stalls Go between the steps


@scenario(
    "Move traffic without a failed call",
    set("abc"),
    Difference(
        FROM_GO,
        set("abc"),
        "late",
        "Go fails calls to a target that it has only just learned. So Weft announces a target 250 ms early.",
    ),
)
def move_traffic(mesh):
    seen = {column: set() for column in CALLERS}

    def has_moved(subset, link):
        for _ in range(5):
            if (reply := link.call()) != UNAVAILABLE or GO_RACE not in link.last_error:
                seen[link.column].add(reply)
        return reply == subset

    for subset in "bcabc":
        written = mesh.threads.submit(mesh.resolve, subset)
        mesh.until(partial(has_moved, subset))
        written.result()
    yield lambda link: seen[link.column]


@scenario("Drain without a failed call", ("a", {"b"}))
def drain(mesh):
    mesh.resolve("a", Failover={"a": {"ServiceSubset": "b"}})
    held = hold_calls(mesh, CALLERS)
    seen = set()
    drains = [mesh.threads.submit(mesh.weft, "drain", f"orders-{plane}-a", "--keep") for plane in PROXIES]
    mesh.until(lambda link: seen.add(reply := link.call()) or reply == "b", PROXIED)
    assert not any(running.done() for running in drains), "the command waits for the open calls"
    for plane in PROXIES:
        mesh.apps[plane, "a"].release()
    for running in drains:
        running.result()
    assert seen <= {"a", "b"}
    found = mesh.each(lambda link: (held[link.column].result(), set(link.calls(10))))
    yield lambda link: found[link.column]
    for plane in PROXIES:
        mesh.weft("maint", "--disable", "--service", f"orders-{plane}-a")


def replies_during(link, seconds):
    seen = set()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        seen.update(verdicts(link.call()))
        time.sleep(0.1)
    return seen


@scenario("Rotate the root and all certificates without a failed call", ({"ok"}, True), columns=ALL)
def rotation(mesh):
    before = mesh.each(lambda link: link.call(show=CERTIFICATE))
    mesh.weft("ca", "rotate")
    seen = mesh.each(lambda link: replies_during(link, LEAF_TTL_S + 1), ALL)  # all old leaves expire
    mesh.resolve("c")  # this needs new handshakes
    mesh.until(lambda link: link.call() == "c")
    yield lambda link: (seen[link.column], link.call(show=CERTIFICATE) != before.get(link.column))


@scenario(
    "Lose server and agent without a failed call, then follow changes again", ({"ok"}, DENIED), columns=ALL
)
def control_plane_loss(mesh):
    mesh.server.kill()
    mesh.agent.kill()
    seen = mesh.each(lambda link: replies_during(link, 2), ALL)
    mesh.server.start()
    mesh.agent.start()
    mesh.resolve("b")
    mesh.until(lambda link: link.call() == "b")
    mesh.intend({"Name": "web", "Action": "deny"})
    yield lambda link: (seen[link.column], link.call())
