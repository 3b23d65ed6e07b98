"""An application that listens beyond loopback is named by `weft run`, doctor and the UI, and still serves."""

from contextlib import ExitStack

from tests.e2e.supervised import server, started
from tests.support.forking import WEFT
from tests.support.processes import free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from weft_cli import program
from weft_cli.doctor import instances
from weft_cli.doctor.local_proxies import probe_local_proxies


def test_only_an_open_port_that_is_not_declared_public_is_named(capsys):
    ports = {name: free_port() for name in ("open", "public", "closed")}
    with running_dev() as dev, ExitStack() as stack:

        def run(name, host, *flags):
            ours = ("--http-addr", dev.http, "--service", name, "--drain-timeout=0", sidecar_port_flag())
            command = [*WEFT, "run", *ours, f"--port={ports[name]}", *flags, "--", *server(host, ports[name])]
            return stack.enter_context(started(command))[1]

        outputs = [
            run("open", "0.0.0.0"),
            run("public", "0.0.0.0", f"--public-port={ports['public']}"),
            run("closed", "127.0.0.1"),
        ]
        for it in outputs:
            it.expect("in service")
        said = f"listens on 0.0.0.0:{ports['open']}, where other machines can bypass its intentions"
        assert [it.text.count("bypass") for it in outputs] == [1, 0, 0]
        assert said in outputs[0].text
        assert dev.passing("open")

        program.run(["doctor", "--http-addr", dev.http])
        (line,) = [it for it in capsys.readouterr().out.splitlines() if "bypass" in it]
        assert line.startswith(f"note     open-{ports['open']} on ")
        assert said in line

        # What doctor learns without a token.
        proxies = probe_local_proxies([f"http://{dev.http}"], finds_unsupervised=False)
        (finding,) = instances.check_exposed("vm1", proxies)
        assert finding.text.startswith(f"open-{ports['open']} on vm1 {said}")
