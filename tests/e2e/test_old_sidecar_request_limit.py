"""MaxInboundRequests and newer tests of claims, with a released sidecar beside one of today."""

import json
from contextlib import closing
from http.client import HTTPConnection
from urllib.request import Request, urlopen

from tests.e2e.holding_app import get
from tests.e2e.peering.small_cluster import WITHIN_S, SmallCluster
from tests.sidecar.gateways.jwt_rules import PROVIDER, bearing, requires
from tests.support.forking import WEFT
from tests.support.processes import free_port
from tests.support.real_processes.released import FOURTH_RELEASE, released_weft
from tests.support.waiting import eventually
from weft.protocol.warning_header import WARNINGS


def status_of(port, headers):
    with closing(HTTPConnection("127.0.0.1", port, timeout=WITHIN_S)) as connection:
        connection.request("GET", "/", headers=headers)
        return connection.getresponse().status


def test_released_sidecar_serves_on_and_is_named_as_too_old(tmp_path):
    east, to_old, to_new, admin = (
        SmallCluster(tmp_path, "east", "west"),
        free_port(),
        free_port(),
        free_port(),
    )

    def start_sidecar(weft, name, options):
        common = f"--port={east.app} --http-addr={east.api.http} --drain-timeout=0"
        line = f"sidecar --service={name} --sidecar-port={free_port()} {common} {options}"
        east.processes.start(name, [*weft, *line.split()])

    def limit(name):
        return warnings_of({"Kind": "service-defaults", "Name": name, "MaxInboundRequests": 4})

    def require_scope(name):
        return warnings_of({"Kind": "service-intentions", "Name": name, "JWT": requires({"Word": "read"})})

    def statuses(scope):
        return [status_of(port, bearing(scope=scope)) for port in (to_old, to_new)]

    def warnings_of(entry):
        request = Request(f"http://{east.api.http}/v1/config", json.dumps(entry).encode(), method="PUT")
        with urlopen(request) as answer:
            return answer.headers.get(WARNINGS, "")

    def refusals():
        return {it["Service"]: it["Refused"] for it in east.api.ok("GET", "/v1/mesh/proxies")["Proxies"]}

    with east.processes:
        east.start(WEFT)
        start_sidecar(released_weft(tmp_path, FOURTH_RELEASE), "old", f"--upstream=new={to_new}")
        start_sidecar(WEFT, "new", f"--upstream=old={to_old} --admin-address=127.0.0.1:{admin}")
        eventually(lambda: get(to_old) == get(to_new) == (200, b"east"), "both serve", WITHIN_S)

        assert "a sidecar is too old, and ignores MaxInboundRequests" in limit("old")
        assert limit("new") == ""
        eventually(lambda: "too old for MaxInboundRequests" in refusals()["old"], "the list names it")
        eventually(lambda: b"weft_queued_requests{" in get(admin, "/metrics")[1], "the gauge is exported")
        assert not refusals()["new"]
        assert get(to_old) == get(to_new) == (200, b"east")

        east.api.ok("PUT", "/v1/connect/intentions/exact?source=new&destination=old", {"Action": "deny"})
        eventually(lambda: get(to_old)[0] == 403, "the old sidecar still takes changes")

        east.api.ok("PUT", "/v1/config", PROVIDER)
        assert "a proxy is too old to test a claim's Word" in require_scope("old")
        assert "too old" not in require_scope("new")
        eventually(lambda: statuses("") == [401, 401], "both ask for the scope", WITHIN_S)
        assert statuses("write read") == [401, 200]
        eventually(lambda: "too old to test a claim" in refusals()["old"], "the list names it")
