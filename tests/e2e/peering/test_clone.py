"""The steps of docs/operating/leaked-secret.md against a clone of a peered cluster, on loopback."""

import json
import shutil
import signal
from pathlib import Path

import pytest

from tests.e2e.holding_app import app, get
from tests.support.processes import Child, Processes, free_port, sidecar_port_flag
from tests.support.waiting import eventually
from weft_cli.program import run

pytestmark = pytest.mark.long

__all__ = ["app"]

WITHIN_S = 240.0  # the old root retires a minute after its last leaf
EXPORT = {"Kind": "exported-services", "Services": [{"Name": "orders", "Consumers": [{"Peer": "east"}]}]}


class SingleServer:
    """One `weft server --init`. It keeps its ports over a restart."""

    def __init__(self, folder: Path, processes: Processes, capsys: pytest.CaptureFixture[str]) -> None:
        self.folder, self.processes, self.capsys = folder, processes, capsys
        self.ports = {it: free_port() for it in ("server", "http", "https", "grpc", "agent")}
        self.token = folder / "keys" / "management.token"
        self.flags = [f"--http-addr=127.0.0.1:{self.ports['http']}", f"--token-file={self.token}"]

    def _start(self, *words: str) -> Child:
        return self.processes.start_weft(f"{self.folder.name}-{words[0]}-{free_port()}", *words)

    def serve(self, *more: str) -> Child:
        ports = (f"--{name}-port={port}" for name, port in self.ports.items())
        quiet = "--bind=127.0.0.1", "--dns-port=-1", "--xds-port=-1"
        child = self._start("server", "--init", f"--data-dir={self.folder}", *quiet, *ports, *more)
        eventually(lambda: not run(["kv", "put", *self.flags, "up", "1"]), f"{self.folder.name} serves")
        return child

    def sidecar(self, *words: str) -> Child:
        return self._start("sidecar", *words, sidecar_port_flag(), "--drain-timeout=0", *self.flags)

    def web(self) -> tuple[Child, int]:
        """A caller that reaches west, and its port."""
        port = free_port()
        child = self.sidecar("--service=web", "--id=web", f"--upstream=orders@west:{port}")
        eventually(lambda: get(port)[0] == 200, f"west serves {self.folder.name}")
        return child, port

    def weft(self, line: str) -> str:
        self.capsys.readouterr()
        assert run([*line.split(), *self.flags]) == 0, self.capsys.readouterr()
        return self.capsys.readouterr().out


def peer(east: SingleServer, west: SingleServer) -> None:
    token = east.folder.with_name("east.token")
    token.touch(0o600)
    token.write_text(west.weft("peering invite east"))
    east.weft(f"peering accept {token} --name west")


def stop(child: Child) -> None:
    child.signal(signal.SIGTERM)
    assert child.wait(WITHIN_S) == 0


def from_disk(east: SingleServer, clone: SingleServer) -> str:
    """An image of the running server has the right count of connections, so it keeps dialling."""
    sockets = [it.name for it in east.folder.rglob("*") if it.is_socket()]
    shutil.copytree(east.folder, clone.folder, ignore=shutil.ignore_patterns(*sockets))
    clone.serve()
    return "another server holds this peering's stream"


def from_snapshot(east: SingleServer, clone: SingleServer) -> str:
    """A new cluster with east's operator key. With `servers.join`, it would join the running east."""
    snapshot, key = east.folder.with_name("east.snap"), Path("keys", "operator.key")
    east.weft(f"snapshot save {snapshot}")
    stop(clone.serve())
    (clone.folder / key).write_text((clone.folder / key).read_text() + (east.folder / key).read_text())
    clone.serve()
    clone.weft(f"snapshot restore {snapshot} --replace-cluster")
    return "refused as a copy"


@pytest.mark.parametrize("copy", [from_disk, from_snapshot])
def test_peer_rejects_cloned_cluster_and_keeps_serving_original(tmp_path, capsys, app, copy):
    with Processes(tmp_path) as processes:
        east, west, clone = (
            SingleServer(tmp_path / it, processes, capsys) for it in ("east", "west", "clone")
        )
        east.serve()
        west.serve()
        peer(east, west)
        (tmp_path / "export.json").write_text(json.dumps(EXPORT))
        west.weft(f"config write {tmp_path / 'export.json'}")
        west.weft("intention create web@east orders")
        west.sidecar("--service=orders", f"--port={app.server_port}")
        web, original = east.web()

        refusal = copy(east, clone)
        eventually(lambda: refusal in clone.weft("peering status west"), "west refuses the stream")
        clone.weft("ca rotate")  # its new root has the cross-signature of the old one
        _, cloned = clone.web()

        leaked = f"--token-file={shutil.copy(east.token, tmp_path)}"
        east.weft(f"operator rotate-management-token --out {tmp_path / 'new.token'}")
        east.flags[1] = f"--token-file={tmp_path / 'new.token'}"
        east.weft("operator rotate-key")
        peer(east, west)
        assert get(original)[0] == 200
        east.weft("ca set-config --leaf-ttl 30s")
        stop(web)
        _, original = east.web()
        east.weft("ca rotate")
        east.weft("ca set-config --leaf-ttl 72h")
        assert get(cloned)[0] == 200, "only the retirement ends the clone's calls"

        def is_retired() -> bool:
            assert get(original)[0] == 200
            return len(json.loads(east.weft("ca roots --format=json"))["Roots"]) == 1

        eventually(is_retired, "the old root retires", WITHIN_S)
        eventually(lambda: get(cloned)[0] != 200, "west ends the clone's open connection")
        assert [get(cloned)[0] for _ in range(3)] == [503] * 3
        assert get(original)[0] == 200
        assert "ACTIVE" in west.weft("peering status east")
        assert run(["peering", "status", east.flags[0], leaked]) == 1
        if copy is from_disk:  # a restored clone has stopped dialling
            assert "unknown or was renewed" in clone.weft("peering status west")
