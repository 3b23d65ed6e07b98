"""`weft peering` against real processes: a follower relays, and new leaders carry on."""

import json
import sys

import pytest

from tests.support.processes import Child, free_port
from tests.support.real_processes.dev import running_dev
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import eventually
from weft_cli.program import run

pytestmark = pytest.mark.system


def exports(peer, name):
    services = [{"Name": name, "Consumers": [{"Peer": peer}]}]
    return {"Kind": "exported-services", "Name": "default", "Services": services}


def holds(server, peer, name):
    answer = server.call("GET", f"/v1/peering/{peer}")
    row = json.loads(answer[-1]) if answer[0] == 200 else {}
    return row.get("State") == "ACTIVE" and row["StreamStatus"]["ImportedServices"] == [name]


@pytest.mark.parametrize("cluster_dials", [False, True])
def test_peering_survives_leader_failover(tmp_path, capsys, cluster_dials):
    def weft(where, *words, code=0):
        capsys.readouterr()
        assert run(["peering", *words, "--http-addr", where, "--token", TOKEN]) == code, capsys.readouterr()
        return capsys.readouterr()

    with running_servers(tmp_path, 3) as west, running_dev("--dns-port=0") as east:
        follower, file = west.followers()[0], tmp_path / "peer.token"
        sides = [(follower.told["http"], "east", follower.told["grpc"]), (east.http, "west", east.grpc)]
        (inviter, guest, address), (dialler, host, _) = reversed(sides) if cluster_dials else sides
        east.ok("PUT", "/v1/config", exports("west", "web"))
        follower.ok("PUT", "/v1/config", exports("east", "orders"))
        invited = weft(inviter, "invite", guest, "--address", address)
        assert "warning: exported-services already exports" in invited.err
        file.write_text(invited.out)
        assert "choose another name with --name" in weft(dialler, "accept", str(file), code=1).err
        assert invited.out[:40] not in weft(dialler, "accept", invited.out.strip(), code=2).err
        accepted = weft(dialler, "accept", str(file), "--name", host, "--yes")
        assert accepted.out == f"Peered with {host}. Imported services: 1.\n"
        assert "warning" in accepted.err
        eventually(lambda: all(holds(it, "east", "web") for it in west.running), "all servers agree")
        _, headers, body = follower.call("GET", "/v1/peering/east")
        assert json.loads(body)["Link"]["Connected"]
        assert "X-Consul-LastContact" in headers  # the Go client needs it

        west.leader().kill()
        east.ok("PUT", "/v1/config", exports("west", "shop"))
        eventually(lambda: all(holds(it, "east", "shop") for it in west.running), "a new leader imports")
        assert "west: exported, not allowed: shop" in weft(east.http, "status").out
        assert "orders" in weft(east.http, "status", "west").out
        weft(dialler, "delete", host)
        eventually(lambda: "TERMINATED" in weft(inviter, "status").out, "the peer learns of it")
        assert "unchanged" in weft(dialler, "delete", host).out
        assert "there is no peering" in weft(dialler, "delete", "north", code=1).err


def test_peering_is_refused_when_disabled_in_consul_config_file(tmp_path, capsys):
    port, file = free_port(), tmp_path / "consul.json"
    file.write_text(json.dumps({"peering": {"enabled": False}, "ports": {"http": port, "dns": -1}}))

    def refuses(*words):
        run(["peering", *words, "--http-addr", f"127.0.0.1:{port}"])
        return "peering must be enabled" in capsys.readouterr().err

    with Child([sys.executable, "-m", "registry.compat", "agent", "-config-file", file], graceful=False):
        eventually(lambda: refuses("status"), "the refusal")
        assert refuses("invite", "east")
