"""Named ports across a peering and its mesh gateways, with sidecars and a cluster of the previous release."""

from tests.e2e.holding_app import get
from tests.e2e.peering import named_app
from tests.e2e.peering.small_cluster import WITHIN_S, SmallCluster
from tests.support.forking import WEFT
from tests.support.processes import free_port
from tests.support.real_processes.released import released_weft
from tests.support.waiting import eventually


def sidecar(cluster, weft, line):
    common = f"--http-addr={cluster.api.http} --drain-timeout=0 --sidecar-port={free_port()}"
    cluster.processes.start(line.split()[0], [*weft, "sidecar", *f"--service={line} {common}".split()])


def answers(port, expected):
    eventually(lambda: get(port) == expected, f"the answer is {expected}", WITHIN_S)


def test_named_ports_work_across_peering_with_the_previous_release(tmp_path):
    east, west = SmallCluster(tmp_path, "east", "west"), SmallCluster(tmp_path, "west", "east")
    old = released_weft(tmp_path)
    apps = {"http": free_port(), "admin": free_port()}
    near, far, to_admin = (free_port() for _ in range(3))
    with east.processes, west.processes:
        east.start(old)
        west.start(WEFT)
        for name, port in apps.items():
            west.processes.start_python(name, named_app.__name__, str(port), name)
        sidecar(west, WEFT, f"api --port=http={apps['http']} --port=admin={apps['admin']}")
        sidecar(west, old, f"web --upstream=api={near}")
        sidecar(east, old, f"web --upstream=api@west={far}")
        east.api.ok("PUT", "/v1/config", {"Kind": "proxy-defaults", "MeshGateway": {"Mode": "local"}})
        token = west.api.ok("POST", "/v1/peering/token", {"PeerName": "east"})["PeeringToken"]
        east.api.ok("POST", "/v1/peering/establish", {"PeerName": "west", "PeeringToken": token})
        west.export("api")
        for caller in ("web", "web@east"):
            west.api.intention(caller, "api", "allow")
        for port in (near, far):
            answers(port, (200, b"http"))

        routes = [{"Destination": {"Port": "admin"}}]
        west.api.ok("PUT", "/v1/config", {"Kind": "service-router", "Name": "api", "Routes": routes})
        for port in (near, far):
            answers(port, (200, b"admin"))

        east.start(WEFT)
        sidecar(east, WEFT, f"web --upstream=api@west={far} --upstream=api@west:admin={to_admin}")
        for port in (far, to_admin):
            answers(port, (200, b"admin"))
        west.api.ok("DELETE", "/v1/config/service-router/api")
        answers(far, (200, b"http"))
        assert get(to_admin) == (200, b"admin")
