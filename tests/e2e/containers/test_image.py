"""The container image: built from the Dockerfile without a network, and run with little that it may do.

A private engine does it; the base image is made here, as none is pulled.
"""

import os
import subprocess

import pytest

from tests.support.machines.docker_daemon import Engine, build
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer("dockerd"), pytest.mark.peer("debootstrap")]
READY_S = 60.0
# A container that may do nothing but write to its volume.
LOCKED = ("--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges", "--tmpfs", "/tmp")
IMAGE_BYTES_MAX = 1024**3


def test_image_runs_as_non_root_and_omits_dev_packages(engine: Engine) -> None:
    assert engine.ask("run", "--rm", *LOCKED, "weft", "--version").startswith("weft ")
    assert engine.ask("inspect", "-f", "{{.Config.User}}", "weft") == "64321:64321"
    assert int(engine.ask("inspect", "-f", "{{.Size}}", "weft")) < IMAGE_BYTES_MAX
    within = engine.ask("run", "--rm", "--entrypoint", "ls", "weft", "/opt/weft/lib/python3.14/site-packages")
    assert {
        "weft",
        "weft_cli",
        "weft_doctor",
        "weft_instance",
        "weft_migrate",
        "registry",
        "sidecar",
        "ca",
    } <= set(within.split())
    assert not {"tests", "bench", "pytest"} & set(within.split())


@pytest.mark.long
def test_image_contains_compiled_proxy_extension(engine: Engine, tmp_path) -> None:
    build(engine, tmp_path, "compiled", with_compiler=True)
    ask = "import sidecar.proxy.tcp as it; print(it.__file__)"
    assert engine.ask("run", "--rm", *LOCKED, "--entrypoint", "python", "compiled", "-c", ask).endswith(".so")


def test_image_ships_precompiled_bytecode(engine: Engine) -> None:
    ask = "import os, weft.errors as it; print(os.path.exists(it.__cached__))"
    assert engine.ask("run", "--rm", *LOCKED, "--entrypoint", "python", "weft", "-c", ask) == "True"


def test_registry_and_sidecar_run_in_containers_and_exit_cleanly(engine: Engine) -> None:
    """They share a network namespace, as a pod's do, and the volume that the credential lies in."""
    engine.ask("volume", "create", "state")
    shared = (*LOCKED, "-v", "state:/var/lib/weft")
    engine.ask("run", "-d", "--name", "dev", "--network", "none", *shared, "weft", "dev")
    inside = ("exec", "dev", "/opt/weft/bin/weft")
    eventually(lambda: engine.ask(*inside, "catalog", "services", check=False), "it answers", READY_S)
    register = ("services", "register", "--name", "web", "--port", "8080", "--sidecar")
    engine.ask(*inside, *register, "--credential", "/var/lib/weft/web.credential")
    sidecar = ("sidecar", "--credential", "/var/lib/weft/web.credential", "--state-dir", "/var/lib/weft/web")
    beside = ("--network", "container:dev", *shared)
    engine.ask("run", "-d", "--name", "web", *beside, "weft", *sidecar, "--admin-address", "127.0.0.1:19000")
    ask = "import urllib.request as r; print(r.urlopen('http://127.0.0.1:19000/ready', timeout=5).status)"
    ready = ("exec", "web", "/opt/weft/bin/python", "-c", ask)
    eventually(lambda: engine.ask(*ready, check=False) == "200", "the sidecar is ready", READY_S)
    engine.ask("stop", "-t", "45", "web", "dev")
    for name in ("web", "dev"):
        assert engine.ask("inspect", "-f", "{{.State.ExitCode}}", name) == "0", engine.ask("logs", name)


WITH_SECRET = """
version: "3.8"
services:
  client: {image: weft, network_mode: none, secrets: [token]}
secrets:
  token: {file: ./token}
"""


@pytest.mark.peer("docker-compose")
@pytest.mark.parametrize(
    ("owner", "mode", "said"),
    [(64321, 0o400, "127.0.0.1:8500"), (0, 0o644, "others may read it"), (0, 0o600, "Permission denied")],
    ids=["is read", "is exposed", "is root's"],
)
def test_a_compose_secret_keeps_the_owner_and_mode_of_its_file(engine, tmp_path, owner, mode, said):
    (tmp_path / "compose.yaml").write_text(WITH_SECRET)
    (token := tmp_path / "token").write_text("secret")
    token.chmod(mode)
    os.chown(token, owner, 0)
    command = "docker-compose run --rm -T client catalog services --token-file /run/secrets/token"
    done = subprocess.run(engine.beside(*command.split()), cwd=tmp_path, capture_output=True, text=True)
    assert said in done.stderr
