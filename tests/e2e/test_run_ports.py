"""`weft run` without ports picked by hand: `env:`, a Procfile, and upstreams on other loopback addresses."""

import os
import re
import signal
import sys
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.supervised import server, started
from tests.support.forking import STARTED, WEFT
from tests.support.plugins import external_programs
from tests.support.processes import PORTS, USUAL_PORTS, children, command_line, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

EXAMPLE = PROJECT / "examples" / "procfile"


@pytest.fixture(scope="module")
def dev():
    with running_dev() as dev:
        yield dev


def run(dev, service, *flags, program=(), **variables):
    ours = ("--http-addr", dev.http, "--service", service, "--drain-timeout=0", sidecar_port_flag())
    environment = {name: it for name, it in os.environ.items() if name != "PORT"} | variables
    return started([*WEFT, "run", *ours, *flags, "--", *program], env=environment)


def shop(*arguments):
    return [sys.executable, "-IS", str(EXAMPLE / "shop.py"), *arguments]


def get(port):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}/", timeout=30) as response:
        return response.read().decode().strip()


def ports_of(dev, service, count):
    eventually(lambda: len(dev.passing(service)) == count, f"{count} of {service} are in service")
    return {it["Service"]["Port"] for it in dev.passing(service)}


def await_answers(port, wanted):
    seen = set()
    eventually(lambda: seen.add(get(port)) or wanted <= seen, f"the answers are {wanted}", despite=OSError)


def sidecar_of(supervisor):
    return next(it for it in children(supervisor.pid) if "sidecar" in command_line(it))


def test_picked_ports_differ_between_instances_and_outlast_a_sidecar(dev):
    with ExitStack() as stack:
        for _ in range(2):
            stack.enter_context(run(dev, "books", "--port=env:PORT", program=shop("books")))
        flags = ("--port=env:PORT", "--upstream=books=env:BOOKS")
        till, output = stack.enter_context(run(dev, "till", *flags, program=shop("till", "BOOKS")))
        books, (port,) = ports_of(dev, "books", 2), ports_of(dev, "till", 1)
        assert len(books) == 2
        answers = {f"till:{port} -> books:{it}" for it in books}
        await_answers(port, answers)
        output.expect("in service")
        os.kill(sidecar_of(till), signal.SIGKILL)
        output.expect("sidecar exited")
        await_answers(port, answers)


@pytest.mark.long
def test_upstream_on_another_loopback_address_shares_the_port_of_the_application(dev):
    port = free_port()
    flags = (f"--port={port}", f"--upstream=users=127.0.0.2:{port}")
    with run(dev, "users", "--port=env:PORT", program=shop("users")):
        (users,) = ports_of(dev, "users", 1)
        with run(dev, "api", *flags, program=shop("api", "USERS"), PORT=str(port), USERS=f"127.0.0.2:{port}"):
            await_answers(port, {f"api:{port} -> users:{users}"})
        with run(dev, "api", *flags, program=server("0.0.0.0", port)) as (process, output):
            assert "bind the application to 127.0.0.1" in output.whole()
            assert process.wait(60) == 1


@pytest.mark.peer("honcho")
@pytest.mark.parametrize("carts", [pytest.param(1, marks=pytest.mark.long), 3])
def test_example_procfile_runs_under_honcho(carts):
    # honcho counts from its first port: 100 for each line, and 1 for each instance.
    first = next(
        it
        for it in iter(free_port, 0)
        if it % PORTS < PORTS - 200 and USUAL_PORTS.isdisjoint(range(it, it + 201))
    )
    honcho = [external_programs.require("honcho"), "start", f"--port={first}", f"--concurrency=cart={carts}"]
    path = f"{Path(STARTED[0]).parent}:{os.environ['PATH']}"
    with running_dev() as dev:
        environment = os.environ | {"PATH": path, "WEFT_HTTP_ADDR": dev.http}
        environment.pop("PORT", None)
        with started(honcho, cwd=EXAMPLE, env=environment) as (process, output):
            assert ports_of(dev, "cart", carts) == {first + 100 + it for it in range(carts)}
            await_answers(
                first,
                {f"web:{first} -> cart:{first + 100 + it} -> stock:{first + 200}" for it in range(carts)},
            )
            process.terminate()
            assert len(re.findall(r"\w+\.\d stopped", output.whole())) == carts + 2
