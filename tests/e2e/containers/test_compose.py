"""The template in examples/compose, on images without Weft, and what happens while a customer calls."""

import json
import os
import shutil
import signal
import subprocess
from contextlib import contextmanager

import pytest

from tests.support.machines.debian import standalone_home
from tests.support.machines.docker_daemon import BASE, add_application_images, compose_program, own_engine
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = pytest.mark.peer("dockerd")
SOON_S = 90
WEFT = "/opt/weft/bin/weft"
AS_SERVICE = "--http-addr https://registry:8501 --ca-file /mesh/ca.pem --token-file /mesh/token"
MEMBERS = {"nginx": "nginx", "api": "api", "redis-sidecar": "redis"}  # containers, and their services
CUSTOMER = """
import time, urllib.error, urllib.request
while True:
    try:
        with urllib.request.urlopen("http://nginx/", timeout=60) as answer:
            print(answer.status, answer.read().decode().split()[-1], flush=True)
    except urllib.error.HTTPError as error:
        print(error.code, flush=True)
    except OSError as error:
        print("nginx is away:", error, flush=True)
    time.sleep(0.02)
"""
KILL = """
import os, pathlib, signal
for each in pathlib.Path("/proc").glob("[0-9]*"):
    words = (each / "cmdline").read_bytes().split(b"\\0") if int(each.name) != os.getpid() else []
    if words[1:2] == [b"/srv/api.py"]:
        os.kill(int(each.name), signal.SIGKILL)
"""


class Shop:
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

    def scale(self, instances):
        self.compose(f"up -d --scale api={instances}")
        eventually(lambda: len({self.visit() for _ in range(20 * instances)}) == instances, "all", SOON_S)

    def pid(self, service):
        return int(self.engine.ask("inspect", "-f", "{{.State.Pid}}", f"shop-{service}-1"))

    def containers(self, service):
        return self.compose(f"ps -q {service}").split()

    def token(self, container):
        return json.loads(self.compose(f"exec {container} {WEFT} acl token read --format json {AS_SERVICE}"))

    @contextmanager
    def failures(self, at_most):
        """No more of a customer's calls fail meanwhile: those that were with an instance when it died."""

        def said():
            return self.engine.ask("logs", "customer").splitlines()

        self.engine.ask(
            "run", "-d", "--name", "customer", "--network", "shop_frontend", BASE, "python", "-c", CUSTOMER
        )
        try:
            eventually(said, "the first call", SOON_S)
            yield
            ended = len(said())
            eventually(lambda: len(said()) > ended + 20, "a call that waited has ended too", SOON_S)
            failed = [line for line in said() if not line.startswith("200 ")]
            assert len(failed) <= at_most, failed
        finally:
            self.engine.ask("rm", "-f", "customer")


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    folder = tmp_path_factory.mktemp("compose") / "shop"
    shutil.copytree(PROJECT / "examples/compose", folder, ignore=shutil.ignore_patterns("weft"))
    (folder / "weft").symlink_to(standalone_home())
    with own_engine() as engine:
        add_application_images(engine)
        shop = Shop(engine, folder)
        for files in ("-f compose.yaml", ""):
            shop.compose(f"{files} up -d")
            shop.serves()
        yield shop


def test_call_that_setup_does_not_allow_is_denied(shop):
    assert "refused" in shop.compose("exec nginx bash -c ': </dev/tcp/redis/6379'", 1)
    shop.compose("exec registry weft doctor")
    ping = "bash -c 'exec 3<>/dev/tcp/127.0.0.1/6379; echo PING >&3; head -c 5 <&3; exit 0'"
    for service, is_allowed in ("api", True), ("nginx", False):
        job = f"run --rm --no-deps {service} --service {service} --upstream redis=6379 -- {ping}"
        assert ("+PONG" in shop.compose(job)) == is_allowed


def test_each_service_has_only_its_own_token(shop):
    for container, service in MEMBERS.items():
        assert [row["ServiceName"] for row in shop.token(container)["ServiceIdentities"]] == [service]
        assert shop.compose(f"exec {container} ls /mesh").split() == ["ca.pem", "token"]
    assert "ermission denied" in shop.compose("run --rm --no-deps nginx --service api -- true", 1)
    tokens = json.loads(shop.compose("exec registry weft acl token list --format json"))
    assert "any-service" not in json.dumps(tokens)


def test_added_environment_reaches_the_application_and_changes_no_token(shop):
    before = shop.token("api")["AccessorID"]
    file = shop.folder / "compose.override.yaml"
    block = "  api:\n    <<: *member\n"
    file.write_text(file.read_text().replace(block, block + "    environment: {COLOUR: blue}\n"))
    shop.compose("up -d")
    shop.serves()
    assert "blue" in shop.compose("run --rm --no-deps api --service api -- printenv COLOUR")
    assert shop.token("api")["AccessorID"] == before


def test_scaling_up_and_down_fails_no_request(shop):
    with shop.failures(0):
        shop.scale(3)
        shop.scale(1)


def test_service_recovers_after_application_crash(shop):
    shop.scale(2)
    for container in shop.containers("api"):
        with shop.failures(1):
            shop.engine.ask("exec", container, "python", "-c", KILL)
            count = ("inspect", "-f", "{{.RestartCount}}", container)
            eventually(lambda: shop.engine.ask(*count) != "0", "it starts again", SOON_S)  # noqa: B023
            shop.serves(2)


@pytest.mark.alone  # calls wait 10 s for the replacement, which takes 6 s on idle cores
@pytest.mark.long
def test_image_update_of_only_instance_fails_no_request(shop):
    shop.scale(1)
    with shop.failures(0):
        old = shop.containers("api")
        shop.engine.build(f"FROM {BASE}\nLABEL changed=yes\n", BASE)
        shop.compose("up -d --no-deps api")
        assert old != shop.containers("api")
        shop.serves()


def test_recreating_registry_container_fails_no_request(shop):
    with shop.failures(0):
        old = shop.containers("registry")
        shop.compose("up -d --no-deps --force-recreate registry")
        assert shop.containers("registry") != old
        shop.compose("up -d --no-deps --scale api=3 api")
        shop.serves(3)
    nodes = shop.compose("exec registry weft catalog nodes --format json")
    assert nodes.count('"Node"') == 1, nodes


def test_mesh_recovers_after_docker_restart(shop):
    instances = len(shop.containers("api"))
    shop.engine.restart()
    shop.serves(instances)
    with shop.failures(0):
        shop.serves(instances)


@pytest.mark.long
def test_compose_run_works_with_and_without_sidecar(shop):
    assert "Python 3" in shop.compose("run --rm --entrypoint '' api python --version")
    assert "visit " in shop.compose("run --rm api --service api --upstream redis=6379 -- python /srv/api.py")


@pytest.mark.long
@pytest.mark.parametrize(
    ("commands", "instances"),
    [
        (["up -d --scale api=3"], 3),
        (["down", "up -d"], 1),
        (["restart"], 1),
        (["restart --no-deps redis"], 1),
    ],
    ids=str,
)
def test_app_recovers_after_compose_lifecycle_commands(shop, commands, instances):
    for command in commands:
        shop.compose(command)
    shop.serves(instances)


@pytest.mark.long
@pytest.mark.parametrize("service", ["redis", "redis-sidecar", "api", "nginx", "registry"])
def test_app_recovers_after_container_main_process_is_killed(shop, service):
    pid = shop.pid(service)
    assert pid
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: shop.pid(service) not in (0, pid), "Docker restarts it")
    shop.serves()


@pytest.mark.long
def test_next_start_replaces_a_deleted_token(shop):
    shop.compose("up -d")  # waits for the registry, which another test may just have killed
    old = shop.token("api")["AccessorID"]
    shop.compose(f"exec registry weft acl token delete {old} --revoke-credentials")
    shop.compose("up -d")
    assert shop.token("api")["AccessorID"] != old
    shop.serves()


@pytest.mark.long
def test_next_start_leaves_and_names_a_deny_and_starts_everything(shop):
    shop.compose("exec registry weft intention create --deny nginx api")
    shop.compose("down")
    shop.compose("up -d")
    assert "the deny of nginx => api" in shop.compose("logs setup")
    assert all(shop.pid(service) for service in MEMBERS)
    shop.compose("exec registry weft intention check nginx api", 2)
    shop.compose("exec registry weft intention create --replace nginx api")
    shop.serves()


@pytest.mark.long
def test_doctor_and_explain_report_instance_in_unreachable_network(shop):
    backend = "{{.NetworkSettings.Networks.shop_backend.IPAddress}}"
    address = shop.engine.ask("inspect", "-f", backend, "shop-api-1")
    shop.engine.ask("network", "connect", "shop_backend", "shop-registry-1")
    stray = f"sidecar --service api --port 8000 --id stray --address {address}"
    shop.compose(f"exec -d api {WEFT} {stray} {AS_SERVICE}")

    def warning():
        shop.serves()
        return shop.compose("exec registry weft explain nginx api").partition("warning: ")[2]

    assert f"at {address} port" in eventually(warning, "explain warns", SOON_S)
    assert "nginx failed to connect to stray" in shop.compose("exec registry weft doctor", 1)
