"""examples/compose: an application that one override file has moved into a mesh."""

import os
import shutil
import signal
import subprocess

import pytest

from tests.support.machines.debian import standalone_home
from tests.support.machines.docker_daemon import add_application_images, compose_program, own_engine
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.peer("dockerd")]
SOON_S = 90


class Application:
    def __init__(self, engine, folder):
        self.engine, self.folder, self._program = engine, folder, compose_program()

    def compose(self, typed, code=0):
        command = self.engine.beside("sh", "-c", f"{self._program} {typed} 2>&1")
        done = subprocess.run(command, cwd=self.folder, input="", capture_output=True, text=True, timeout=300)
        assert done.returncode == code, done.stdout
        return done.stdout

    def visit(self):
        command = self.engine.beside("curl", "-sf", "--max-time", "10", "127.0.0.1:8080")
        return subprocess.check_output(command, text=True).split()[-1]

    def serves(self, instances=1):
        def is_whole():
            return len({self.visit() for _ in range(20 * instances)}) == instances

        try:
            eventually(is_whole, "each visit is counted", SOON_S, despite=subprocess.CalledProcessError)
        except BaseException:
            print(self.compose("ps -a"), self.compose("logs --tail 12"))
            raise

    def pid(self, service):
        return int(self.engine.ask("inspect", "-f", "{{.State.Pid}}", f"shop-{service}-1"))


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    folder = tmp_path_factory.mktemp("compose") / "shop"
    shutil.copytree(PROJECT / "examples/compose", folder, ignore=shutil.ignore_patterns("weft"))
    (folder / "weft").symlink_to(standalone_home())
    with own_engine() as engine:
        add_application_images(engine)
        shop = Application(engine, folder)
        for files in ("-f compose.yaml", ""):
            shop.compose(f"{files} up -d")
            shop.serves()
        yield shop


def test_nginx_cannot_reach_redis_directly(shop):
    assert "refused" in shop.compose("exec nginx bash -c ': </dev/tcp/redis/6379'", 1)
    shop.compose("exec registry weft doctor")


def test_compose_run_works_with_and_without_sidecar(shop):
    assert "Python 3" in shop.compose("run --rm api python --version")
    assert "visit " in shop.compose("run --rm api /opt/weft/bin/weft run -- python /srv/api.py")


@pytest.mark.parametrize("service", ["redis", "redis-sidecar", "api", "nginx", "registry"])
def test_app_recovers_after_container_main_process_is_killed(shop, service):
    pid = shop.pid(service)
    assert pid
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: shop.pid(service) not in (0, pid), "Docker restarts it")
    shop.serves()


@pytest.mark.parametrize(
    ("commands", "instances"),
    [
        (["restart"], 1),
        (["restart --no-deps redis"], 1),
        (["up -d --scale api=3"], 3),
        (["down", "up -d"], 1),
    ],
    ids=str,
)
def test_app_recovers_after_compose_lifecycle_commands(shop, commands, instances):
    for command in commands:
        shop.compose(command)
    shop.serves(instances)


def test_next_start_leaves_and_names_a_deny_and_starts_everything(shop):
    shop.compose("exec registry weft intention create --deny nginx api")
    shop.compose("down")
    shop.compose("up -d")
    assert "the deny of nginx => api" in shop.compose("logs intentions")
    assert all(shop.pid(service) for service in ("nginx", "api", "redis-sidecar"))
    shop.compose("exec registry weft intention check nginx api", 2)
    shop.compose("exec registry weft intention create --replace nginx api")
    shop.serves()


def test_doctor_and_explain_report_instance_in_unreachable_network(shop):
    backend = "{{.NetworkSettings.Networks.shop_backend.IPAddress}}"
    address = shop.engine.ask("inspect", "-f", backend, "shop-api-1")
    shop.engine.ask("network", "connect", "shop_backend", "shop-registry-1")
    stray = f"sidecar --service api --port 8000 --id stray --address {address}"
    shop.compose(f"exec -d -e WEFT_UPSTREAM= api /opt/weft/bin/weft {stray}")

    def warning():
        shop.serves()
        return shop.compose("exec registry weft explain nginx api").partition("warning: ")[2]

    assert f"at {address} port" in eventually(warning, "explain warns", SOON_S)
    assert "nginx failed to connect to stray" in shop.compose("exec registry weft doctor", 1)
