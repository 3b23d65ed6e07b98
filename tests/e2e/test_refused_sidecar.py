"""A real sidecar that is two releases old, whose server is upgraded under it."""

import subprocess

import pytest

from tests.e2e.holding_app import get
from tests.e2e.peering import named_app
from tests.support.forking import WEFT
from tests.support.processes import Child, Processes, free_port
from tests.support.real_processes.dev import Dev
from tests.support.real_processes.released import RELEASES, released_weft
from tests.support.waiting import eventually

WITHIN_S = 60
REFUSAL = "too old to run beside"


@pytest.mark.invariant("versions")
def test_refused_sidecar_carries_calls_and_counts_as_unconfirmed(tmp_path):
    http, grpc, app, upstream = (free_port() for _ in range(4))
    api = Dev(f"127.0.0.1:{http}", "", "", "", None)
    old = released_weft(tmp_path, RELEASES[-2])
    ready = tmp_path / "ready"
    dev = f"dev --http-port={http} --grpc-port={grpc} --dns-port=-1 --data-dir={tmp_path / 'data'}"
    sidecar = f"sidecar --service=shop --port={app} --sidecar-port={free_port()} --upstream=shop={upstream}"

    def weft(line):
        command = [*WEFT, *line.split(), f"--http-addr={api.http}"]
        return subprocess.run(command, capture_output=True, text=True, timeout=WITHIN_S)

    def refusals_in(log):
        return (tmp_path / log).read_text().count(REFUSAL)

    with Processes(tmp_path) as processes:
        processes.start_python("app", named_app.__name__, str(app), "shop")
        with Child([*old, *dev.split(), f"--ready-file={ready}"], tmp_path / "old-dev.log") as old_dev:
            eventually(ready.exists, "the old server starts", WITHIN_S, child=old_dev)
            arguments = [*sidecar.split(), f"--http-addr={api.http}", "--drain-timeout=0"]
            processes.start("sidecar", [*old, *arguments])
            eventually(lambda: get(upstream) == (200, b"shop"), "the sidecar serves", WITHIN_S)
        processes.start("dev", [*WEFT, *dev.split()])

        eventually(lambda: refusals_in("sidecar.log") >= 2, "the sidecar logs each refusal", WITHIN_S)
        assert get(upstream) == (200, b"shop")
        assert refusals_in("dev.log") == 1
        (row,) = api.ok("GET", "/v1/mesh/proxies")["Proxies"]
        assert row["State"] == "refused"
        assert f"runs Weft {row['Version']}, {REFUSAL}" in row["Refused"]
        assert row["Refused"] in weft("proxies").stdout
        assert row["Refused"] in weft("doctor").stdout
        denied = weft("intention create --deny shop shop")
        assert f"not confirmed by proxy {row['Instance']}: {row['Refused']}" in denied.stderr
        assert get(upstream) == (200, b"shop"), "it keeps the configuration that it has"
