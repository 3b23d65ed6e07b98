"""`weft run`: an application in the mesh from one command, whatever ends."""

import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager

import grpc
import pytest

from examples.pb.shop.v1 import shop_pb2, shop_pb2_grpc
from tests.support.forking import WEFT
from tests.support.processes import Child, children, command_line, free_port, has_ended, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft_instance.runner import children as runner_children


class Service:
    """A `weft run` with one of the examples."""

    def __init__(self, dev, name, *flags, listen=0, calls=0):
        self.port = listen or free_port()
        self.name = name
        program = [sys.executable, "-m", f"examples.{name}", "--listen", f"127.0.0.1:{self.port}"]
        program += ["--orders", f"127.0.0.1:{calls}"] if calls else []
        flags = (*flags, "--http-addr", dev.http, "--service", name, "--port", str(self.port))
        self.process = Child([*WEFT, "run", *flags, sidecar_port_flag(), "--", *program])

    def below(self, word):
        """The process of its tree whose command line has the word; None where there is none."""
        return next((it for it in children(self.process.pid) if word in command_line(it)), None)

    def ends(self, number=signal.SIGTERM):
        self.process.signal(number)
        return self.process.wait(60)


@contextmanager
def running(*arguments, **options):
    service = Service(*arguments, **options)
    with service.process:
        yield service


def buy(port, timeout=30):
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        order = shop_pb2.PlaceRequest(item="tea", quantity=2)
        return shop_pb2_grpc.WebStub(channel).Buy(order, timeout=timeout, wait_for_ready=True).instance


@pytest.fixture(scope="module")
def dev():
    with running_dev() as dev:
        yield dev


@pytest.fixture(scope="module")
def orders(dev):
    with running(dev, "orders") as service:
        yield service


@pytest.fixture(scope="module")
def web(dev, orders):
    upstream = free_port()
    with running(dev, "web", "--upstream", f"orders={upstream}", calls=upstream) as service:
        assert buy(service.port) == "orders", "the first call is answered: it was waited for"
        yield service


@pytest.mark.long
def test_stopping_instance_fails_no_request(dev, orders, web):
    failed, done, over = [], [], threading.Event()

    def customer():
        while not over.is_set():
            try:
                done.append(buy(web.port, timeout=10))
            except grpc.RpcError as error:
                failed.append(error.details())

    eventually(lambda: len(dev.passing("orders")) == 1, "the instance is in service")
    with running(dev, "orders") as other:
        eventually(lambda: len(dev.passing("orders")) == 2, "another one is in service")
        calling = threading.Thread(target=customer)
        calling.start()
        try:
            time.sleep(1)
            eventually(lambda: len(done) > 20, "calls are answered")
            assert other.ends(signal.SIGINT) == 0
        finally:
            over.set()
            calling.join()
    assert not failed
    assert [it["Service"]["ID"] for it in dev.passing("orders")] == [f"orders-{orders.port}"]


def test_application_crash_deregisters_instance(dev):
    with running(dev, "orders") as service:
        eventually(lambda: instance(dev, service), "it is registered")
        eventually(lambda: service_port_of(dev, service) == "passing", "it is in service")
        os.kill(service.below("examples.orders"), signal.SIGKILL)
        assert service.process.wait(60) == 128 + signal.SIGKILL
    assert instance(dev, service) is None


def test_weft_run_exits_with_application_exit_code(dev):
    program = ("--", sys.executable, "-c", "raise SystemExit(7)")
    flags = ("--http-addr", dev.http, "--service", "job", sidecar_port_flag())
    assert subprocess.run([*WEFT, "run", *flags, *program]).returncode == 7


def test_killing_supervisor_stops_application_and_children(dev):
    program = (
        "sh",
        "-c",
        "(trap '' TERM; echo begun; exec sleep 100) & trap 'echo asked; exit' TERM; echo begun; wait",
    )
    flags = ("--http-addr", dev.http, "--service", "killed", sidecar_port_flag())
    command = [*WEFT, "run", *flags, "--", *program]
    with Child(command, graceful=False, stdout=subprocess.PIPE) as run:
        assert run.stdout.read(12) == b"begun\n" * 2
        eventually(lambda: len(children(run.pid)) == 3, "sidecar, application and tether run")
        run.kill()
        assert run.communicate(timeout_s=60)[0] == b"asked\n"  # the pipe ends with the last of them


@pytest.mark.long
def test_crashed_sidecar_is_restarted(dev, orders, web):
    before = web.below("sidecar")
    os.kill(before, signal.SIGKILL)
    eventually(lambda: web.below("sidecar") not in (None, before), "there is another sidecar")
    eventually(lambda: answered(web), "calls are answered again")


def test_instance_reregisters_after_registry_loses_state(tmp_path):
    ports = ("--http-port", "--grpc-port")
    fixed = [word for flag in ports for word in (flag, str(free_port()))]
    with running_dev(*fixed) as first, running(first, "orders") as service:
        eventually(lambda: service_port_of(first, service) == "passing", "it is in service")
        first.process.stop(30)
        with running_dev(*fixed) as second:
            eventually(lambda: service_port_of(second, service) == "passing", "it is in service again")


def test_standalone_sidecar_serves_already_running_program(dev):
    port = free_port()
    flags = ("--http-addr", dev.http, "--service", "files", "--port", str(port), sidecar_port_flag())
    with (
        Child([sys.executable, "-m", "http.server", str(port)]) as program,
        Child([*WEFT, "sidecar", *flags]) as sidecar,
    ):
        eventually(lambda: len(dev.passing("files")) == 1, "it is in service")
        program.kill()
        eventually(lambda: not dev.passing("files"), "it takes no calls without its program")
        assert sidecar.stop(60) == 0
    assert dev.ok("GET", "/v1/catalog/service/files") == []


def instance(dev, service):
    return dev.ok("GET", "/v1/agent/services").get(f"{service.name}-{service.port}")


def service_port_of(dev, service):
    """The status of its application's check."""
    found = dev.ok("GET", "/v1/agent/checks").get(f"service:{service.name}-{service.port}")
    return found and found["Status"]


def answered(web):
    try:
        return buy(web.port, timeout=5) == "orders"
    except grpc.RpcError:
        return False


async def test_background_children_are_killed_when_program_exits(tmp_path):
    told = tmp_path / "pid"
    child = runner_children.Child(["sh", "-c", f"sleep 60 & echo $! > {told}; exit 3"], dict(os.environ))
    assert await child.wait() == 3
    left = int(told.read_text())
    eventually(lambda: has_ended(left), "it is gone")
