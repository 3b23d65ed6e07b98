"""`weft gateway mesh` as a user types it, between two `weft dev` clusters."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.holding_app import app, get
from tests.support.processes import Processes, free_port
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft_cli.program import run

__all__ = ["app"]  # fixtures


def peer(east, west, *names):
    token = west.ok("POST", "/v1/peering/token", {"PeerName": "east"})["PeeringToken"]
    east.ok("POST", "/v1/peering/establish", {"PeerName": "west", "PeeringToken": token})
    defaults = {"Kind": "proxy-defaults", "Config": {"protocol": "http"}, "MeshGateway": {"Mode": "local"}}
    for dev in (east, west):
        dev.ok("PUT", "/v1/config", defaults)
    exports = [{"Name": name, "Consumers": [{"Peer": "east"}]} for name in names]
    west.ok("PUT", "/v1/config", {"Kind": "exported-services", "Services": exports})
    for name in names:
        west.intention("web@east", name, "allow")


def test_replacing_both_mesh_gateways_fails_no_call(tmp_path, app):
    with running_dev() as east, running_dev() as west, Processes(tmp_path) as processes:

        def start(dev, line, drain_s=0):
            flags = f"--http-addr={dev.http}", f"--drain-timeout={drain_s}"
            if line.startswith("sidecar"):
                line += f" --sidecar-port={free_port()}"
            return processes.start_weft(f"{line.split()[0]}-{free_port()}", *line.split(), *flags)

        def gateway(dev, drain_s=0, workers=1):
            listeners = f"--port={free_port()} --wan-address=127.0.0.1:{free_port()}"
            return start(dev, f"gateway mesh {listeners} --workers={workers}", drain_s)

        peer(east, west, "orders", "pay")
        west.ok("PUT", "/v1/agent/service/register", {"Name": "pay", "Port": app.server_port})
        west.ok(
            "PUT", "/v1/config", {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "pay"}]}
        )
        old = [gateway(east, 600), gateway(west, 600)]
        orders, pay = free_port(), free_port()
        start(west, f"sidecar --service=orders --port={app.server_port}")
        start(west, f"gateway egress --service=out --port={free_port()}")
        start(east, f"sidecar --service=web --upstream=orders@west:{orders} --upstream=pay@west={pay}")
        eventually(lambda: get(orders)[1].endswith(b"/svc/web"), "the callee sees the caller itself")
        eventually(lambda: get(pay) == (200, b""), "a linked service is exported too")

        gateway(east)
        gateway(west, workers=2)
        eventually(lambda: all(len(it.passing("mesh-gateway")) == 2 for it in (east, west)), "replicas")
        with ThreadPoolExecutor(1) as pool:
            slow = pool.submit(get, orders, "/slow")
            assert app.arrived.wait(30)
            for child in reversed(old):
                child.signal(signal.SIGTERM)
                eventually(lambda it=child: "draining" in it.log.read_text(), "it drains")
                assert get(orders)[0] == 200
                app.released.set()
                assert child.wait(30) == 0, "its callers have left"
            assert slow.result()[0] == get(orders)[0] == 200


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ("--wan-address 127.0.0.1", "must be host:port"),
        ("--wan-address 127.0.0.1:0", "from 1 to 65535"),
        ("--wan-address 0.0.0.0:9443", "for that, use --wan-bind"),
        ("--address 0.0.0.0", "for that, use --bind"),
        ("--bind localhost", "must be an IP address"),
        ("--port 8444", "both listeners"),
    ],
)
def test_invalid_options_print_one_line_error(flags, said, capsys):
    assert run(["gateway", "mesh", f"--http-addr=127.0.0.1:{free_port()}", *flags.split()]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert said in line
