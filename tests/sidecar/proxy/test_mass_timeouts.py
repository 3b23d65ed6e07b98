"""Calls that run out of time in masses, through two sidecars: others on their connections notice nothing."""

import pytest

from sidecar.h2 import abuse
from sidecar.proxy import upstream
from tests.support.data_plane.proxy_engines import outbound_port, pair
from tests.support.protocols.wire import GRPC, HEAD_OK, TRAILERS_OK, App, dial
from tests.support.waiting import until

BOUND = 10
LATE = [*GRPC, ("grpc-timeout", "50m")]


@pytest.mark.usefixtures("buckets_do_not_leak")
async def test_mass_deadline_expiry_fails_no_other_call(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each hop has its bounds, and rolls its connections: all of them are met several times."""
    for module, name in (
        (abuse, "RESETS_MAX"),
        (upstream, "RESETS_ROLL"),
        (upstream, "PEER_RESETS_ROLL"),
    ):
        monkeypatch.setattr(module, name, BOUND)
    app = await App().start()
    async with pair(app.port) as (web, _):
        caller = await dial(outbound_port(web))
        caller.headers(1)
        patient = await app.wire()
        (sid,) = await patient.asked()
        for number in range(1, 5 * BOUND):
            caller.headers(2 * number + 1, LATE)
            await until(lambda: app.requests() == number + 1, "it is asked")  # noqa: B023
            assert (await caller.over(2 * number + 1)).blocks[-1]["grpc-status"] == "4"
            caller.reset(2 * number + 1)  # as its own clock says the same
        patient.headers(sid, HEAD_OK)
        caller.data(1, b"still here", end=True)
        assert (await patient.over(sid)).data == b"still here"
        patient.headers(sid, TRAILERS_OK, end=True)
        assert (await caller.over(1)).blocks[-1]["grpc-status"] == "0"
        assert not caller.goaways and len(app.wires) > 3
        caller.close()
    app.close()
