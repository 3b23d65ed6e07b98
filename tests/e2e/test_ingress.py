"""An ingress gateway, from the example entries, with real processes, curl and h2load."""

import subprocess

import pytest

from tests.support.data_plane.ingress import pair_for
from tests.support.plugins.external_programs import require
from tests.support.processes import free_port, wait_for_port
from tests.support.real_processes.dev_mesh import DevMesh
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft.kernel.files import write_private
from weft_cli.program import run

HOST = "shop.example.com"


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    running = DevMesh(tmp_path)
    monkeypatch.setenv("WEFT_HTTP_ADDR", f"127.0.0.1:{running.registry_ports[0]}")
    yield running
    running.close()


def output(program, *arguments):
    done = subprocess.run(
        [require(program), *arguments], capture_output=True, text=True, timeout=60, check=False
    )
    return done.stdout


def test_a_site_is_served_over_https(mesh, tmp_path):
    port, app_port = free_port(), free_port()
    chain, key, entry, ready = (tmp_path / it for it in ("shop.pem", "shop.key", "gateway.hcl", "up"))
    for path, content in zip((chain, key), pair_for(HOST), strict=True):
        write_private(path, content)
    examples = PROJECT / "examples" / "config"
    text = (examples / "api-gateway.hcl").read_text()
    entry.write_text(text.replace("9443", str(port)).replace("25432", str(free_port())))
    (site := tmp_path / "site").mkdir()
    (site / "items").write_text("three")
    served = ("--bind=127.0.0.1", "--protocol=HTTP/1.1", f"--directory={site}", str(app_port))
    wait_for_port(mesh.processes.start_python("app", "http.server", *served), app_port)
    mesh.add("orders", app_port=app_port)

    assert run(["gateway", "certificate", "shop", f"--cert-file={chain}", f"--key-file={key}"]) == 0
    assert run(["config", "write", str(entry), str(examples / "http-route.hcl")]) == 0
    flags = ("--api", "--bind=127.0.0.1", "--workers=2", f"--ready-file={ready}")
    gateway = mesh.processes.start_weft("gateway", "gateway", "ingress", *flags)
    eventually(ready.exists, "the gateway is ready", child=gateway)
    url = f"https://{HOST}:{port}/api/items"

    def curl(*more):
        to = ("--noproxy", "*", "--resolve", f"{HOST}:{port}:127.0.0.1", "--cacert", chain)
        return output("curl", "-s", "-w", " %{http_code} %{http_version}", *to, *more, url)

    eventually(lambda: " 403 " in curl(), "the service denies the gateway", child=gateway)
    assert run(["intention", "create", "api-gateway", "orders"]) == 0
    eventually(lambda: curl() == "three 200 2", "the call is allowed", child=gateway)
    assert curl("--http1.1", "--tls-max", "1.2") == "three 200 1.1"
    assert "100 2xx" in output("h2load", "-n100", "-c4", f"--connect-to=127.0.0.1:{port}", url)
