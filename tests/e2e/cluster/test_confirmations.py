"""Confirmations come from the proxies of every server, also in the middle of an upgrade."""

import json
import signal

import pytest

from tests.support.forking import WEFT
from tests.support.processes import Processes, free_port
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually
from weft.identity.credential import Credential
from weft_cli.program import run


@pytest.mark.long
def test_deny_is_confirmed_at_each_server_while_versions_are_mixed(tmp_path, capsys):
    def deny(source):
        api = ("--http-addr", new.told["http"], "--token-file", str(tmp_path / "token"))
        capsys.readouterr()
        return run(["intention", "create", "--deny", source, "orders", *api]), capsys.readouterr().err

    def start_sidecar(server):
        orders = {"Name": "orders", "ID": server.name, "Connect": {"SidecarService": {"Port": free_port()}}}
        answer = new.ok("PUT", "/v1/agent/service/register?credential", orders | {"Port": free_port()})
        Credential.from_json(json.dumps(answer)).write(file := tmp_path / f"{server.name}.credential")
        flags = ("--registry", server.told["grpc"], "--admin-address", f"127.0.0.1:{free_port()}")
        return processes.start(f"at-{server.name}", [*WEFT, "sidecar", "--credential", str(file), *flags])

    def are_synced():
        rows = new.ok("GET", "/v1/mesh/proxies")["Proxies"]
        return len({it["Server"] for it in rows if it["State"] == "synced" and it["CertificateExpires"]}) == 3

    processes = Processes(tmp_path)
    with running_servers(tmp_path, 3, released_weft(tmp_path)) as cluster:
        old, (new, follower) = cluster.leader(), cluster.followers()
        for server in (new, follower):
            server.stop()
            server.weft = WEFT
            server.start()
            cluster.when_ready()

        def lead(server):
            path = f"/v1/operator/raft/transfer-leader?id={server.server_id}"
            eventually(lambda: cluster.leader() is server or server.call("POST", path) is None, "it leads")
            cluster.when_ready()

        lead(old)
        assert deny("a") == (0, "")
        lead(new)
        try:
            sidecars = [start_sidecar(it) for it in (new, follower, old)]
            eventually(are_synced, "each server has a sidecar")
            assert deny("b") == (0, "")
            for sidecar in sidecars[1:]:
                sidecar.signal(signal.SIGSTOP)
            code, said = deny("c")
            for sidecar in sidecars[1:]:
                sidecar.signal(signal.SIGCONT)
            assert code == 6
            assert all(f"/{it.name}: " in said for it in (follower, old)), said
            assert deny("d") == (0, "")
        finally:
            processes.stop()
