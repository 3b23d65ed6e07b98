"""The minimal example of cluster-compose/, and what happens to containers while a customer calls."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from tests.support.machines.docker_daemon import Engine
from tests.support.plugins import external_programs
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer("dockerd"), pytest.mark.peer("docker-compose")]
EXAMPLE = PROJECT / "cluster-compose" / "compose.minimal.yaml"
LINES_MAX = 10
PROJECT_NAME = "shop"
SOON_S = 90.0
CUSTOMER = """
import time, urllib.error, urllib.request
while True:
    try:
        with urllib.request.urlopen("http://web:9000/", timeout=60) as answer:
            print(answer.status, answer.read().decode(), end="", flush=True)
    except urllib.error.HTTPError as error:
        print(error.code, error.read().decode(), flush=True)
    except OSError as error:
        print("web is away:", error, flush=True)
    time.sleep(0.02)
"""
KILL = """
import os, pathlib, signal
for each in pathlib.Path("/proc").glob("[0-9]*"):
    words = (each / "cmdline").read_bytes().split(b"\\0") if int(each.name) != os.getpid() else []
    if words[1:2] == [b"/srv/orders.py"]:
        os.kill(int(each.name), signal.SIGKILL)
"""


class Shop:
    """The example, and a customer outside the mesh who calls its page without end."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.compose("up", "-d")
        words = ("--restart", "always", "--entrypoint", "python", "weft", "-c", CUSTOMER)
        engine.ask("run", "-d", "--name", "customer", "--network", f"{PROJECT_NAME}_default", *words)
        eventually(lambda: self.answers(1), "the first call", SOON_S)

    def compose(self, *words: str) -> str:
        program = external_programs.require("docker-compose")
        command = [program, "-H", self.engine.host, "-p", PROJECT_NAME, "-f", str(EXAMPLE), *words]
        done = subprocess.run(command, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def containers(self, service: str) -> list[str]:
        return self.compose("ps", "-q", service).split()

    def said(self) -> list[str]:
        """What the customer has heard."""
        return self.engine.ask("logs", "customer").splitlines()

    def answers(self, instances: int, since: int = 0) -> bool:
        """Whether that many took part in the last calls, all of which went well."""
        last = self.said()[since:][-20 * instances :]
        went_well = len(last) == 20 * instances and all(it.startswith("200 ") for it in last)
        return went_well and len(set(last)) == instances

    def close(self) -> None:
        self.engine.ask("rm", "-f", "customer", check=False)
        self.compose("down", "-v", "-t", "5")

    @contextmanager
    def failures(self, at_most: int) -> Iterator[None]:
        """No more calls fail meanwhile: those that were with an instance when it died."""
        before = len(self.said())
        yield
        ended = len(self.said())
        eventually(lambda: len(self.said()) > ended + 20, "a call that waited has ended too", SOON_S)
        failed = [it for it in self.said()[before:] if not it.startswith("200 ")]
        assert len(failed) <= at_most, failed


@pytest.fixture(scope="module")
def shop(engine: Engine) -> Iterator[Shop]:
    external_programs.require("docker-compose")
    made = Shop(engine)
    yield made
    made.close()


def test_compose_service_definition_is_short_and_needs_no_shell() -> None:
    text = EXAMPLE.read_text()
    own = text[text.index("  orders:") : text.index("\nvolumes:")]
    assert len(own.splitlines()) <= 2 * LINES_MAX
    assert not {"sh", "bash"} & set(text.replace("[", " ").replace(",", " ").split())


def test_example_serves_on_documented_port(shop: Shop) -> None:
    assert "3 orders" in shop.engine.fetch("localhost:8080")


def test_scaling_up_and_down_fails_no_request(shop: Shop) -> None:
    with shop.failures(0):
        shop.compose("up", "-d", "--scale", "orders=3")
        eventually(lambda: shop.answers(3), "all three answer", SOON_S)
        shop.compose("up", "-d", "--scale", "orders=1")
        eventually(lambda: shop.answers(1), "one is left", SOON_S)


def test_service_recovers_after_application_crash(shop: Shop) -> None:
    shop.compose("up", "-d", "--scale", "orders=2")
    eventually(lambda: shop.answers(2), "both answer", SOON_S)
    for container in shop.containers("orders"):
        with shop.failures(1):
            shop.engine.ask("exec", container, "python", "-c", KILL)
            count = ("inspect", "-f", "{{.RestartCount}}", container)
            eventually(lambda: shop.engine.ask(*count) != "0", "it starts again", SOON_S)  # noqa: B023
            since = len(shop.said())  # earlier answers may be from before the crash
            eventually(partial(shop.answers, 2, since), "both answer again", SOON_S)


@pytest.mark.alone  # calls wait 10 s for the replacement, which takes 6 s on idle cores
@pytest.mark.long
def test_image_update_of_only_instance_fails_no_request(shop: Shop) -> None:
    shop.compose("up", "-d", "--scale", "orders=1")
    eventually(lambda: shop.answers(1), "one answers", SOON_S)
    with shop.failures(0):
        old = shop.containers("orders")
        shop.engine.build("FROM weft\nLABEL changed=yes\n", "weft")
        shop.compose("up", "-d", "--no-deps", "orders")
        assert old != shop.containers("orders")
        eventually(partial(shop.answers, 1, len(shop.said())), "the new one answers", SOON_S)


def test_recreating_registry_container_fails_no_request(shop: Shop) -> None:
    with shop.failures(0):
        (old,) = shop.containers("registry")
        shop.compose("up", "-d", "--no-deps", "--force-recreate", "registry")
        assert shop.containers("registry") != [old]
        shop.compose("up", "-d", "--no-deps", "--scale", "orders=3", "orders")
        eventually(lambda: shop.answers(3), "new instances register", SOON_S)
    (registry,) = shop.containers("registry")
    nodes = shop.engine.ask("exec", registry, "weft", "catalog", "nodes", "--format", "json")
    assert nodes.count('"Node"') == 1, nodes


def test_mesh_recovers_after_docker_restart(shop: Shop) -> None:
    shop.engine.restart()
    begun = len(shop.said())
    eventually(lambda: shop.answers(3, since=begun), "all is back", SOON_S)
    with shop.failures(0):
        begun = len(shop.said())
        eventually(lambda: shop.answers(3, since=begun), "and stays", SOON_S)
