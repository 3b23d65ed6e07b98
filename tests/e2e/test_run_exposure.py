"""An open port that `weft run` cannot close fails its start. Found later, it is a problem for doctor."""

import os
import socket
from contextlib import ExitStack

from tests.e2e.supervised import server, started
from tests.support.forking import WEFT
from tests.support.processes import free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import eventually
from weft.api_client.client import ApiClient
from weft_cli import program

WITHOUT_RIGHT = ("setpriv", "--bounding-set=-net_admin") if os.geteuid() == 0 else ()


def run(registry, name, port, host, *flags, stop_s=0, prefix=WITHOUT_RIGHT):
    ours = (*registry, "--service", name, "--drain-timeout=0", sidecar_port_flag(), f"--port={port}")
    return started(
        [*prefix, *WEFT, "run", *ours, *flags, "--", "env", f"STOP_S={stop_s}", *server(host, port)]
    )


def test_open_port_fails_a_start_and_stops_nothing_later(tmp_path, capsys):
    refused, public, later = (free_port() for _ in range(3))
    with running_servers(tmp_path, 1) as cluster, ExitStack() as stack:
        address = cluster.leader().told["http"]
        registry = ("--http-addr", address, "--token", TOKEN)
        process, output = stack.enter_context(run(registry, "open", refused, "0.0.0.0", stop_s=1))
        serving = [
            stack.enter_context(run(registry, "public", public, "0.0.0.0", f"--public-port={public}")),
            stack.enter_context(run(registry, "later", later, "127.0.0.1")),
        ]
        said = output.whole()
        assert process.wait(60) == 1
        assert f"bind it to 127.0.0.1, or pass --public-port {refused} " in said.splitlines()[-1]
        assert "stopped by SIGTERM" in said and "in service" not in said
        assert not any(
            name.startswith("open") for name in ApiClient(address, TOKEN).get("/v1/agent/services")
        )
        for _, output in serving:
            output.expect("in service")

        def named(*words):
            code = program.run(words)
            return code, [
                line.split()[:2] for line in capsys.readouterr().out.splitlines() if "listens on" in line
            ]

        assert named("doctor", "--http-addr", address) == (7, [])
        problem = (1, [["problem", f"later-{later}"]])
        with socket.create_server(("::", later), family=socket.AF_INET6):
            eventually(lambda: named("doctor", *registry) == problem, "doctor names the port")
            assert named("status", *registry) == named("doctor", "--http-addr", address) == problem
        eventually(lambda: named("doctor", *registry) == (0, []), "doctor is content")
        assert all(process.exit_code is None for process, _ in serving)


def test_weft_dev_is_exempt(capsys):
    port = free_port()
    with (
        running_dev() as dev,
        run(("--http-addr", dev.http), "open", port, "0.0.0.0", prefix=()) as (_, output),
    ):
        output.expect("in service")
        assert f"listens on 0.0.0.0:{port}, where other machines can bypass its intentions" in output.text
        assert dev.passing("open") and "ports closed" not in output.text
        program.run(["doctor", "--http-addr", dev.http])
        (line,) = [it for it in capsys.readouterr().out.splitlines() if "bypass" in it]
        assert line.startswith(f"note     open-{port} on ")
