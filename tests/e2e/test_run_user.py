"""`weft run --user`: the application gets no secret of the supervisor's."""

import os
import pwd
import subprocess

import click
import pytest

from tests.support.forking import WEFT
from tests.support.processes import sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from weft_cli.program import run

TOKENS = {
    "WEFT_HTTP_TOKEN": "secret",
    "CONSUL_HTTP_TOKEN": "secret",
    "WEFT_HTTP_TOKEN_FILE": "/token",
    "CONSUL_HTTP_TOKEN_FILE": "/token",
}
OTHERS = dict.fromkeys(
    (
        *("WEFT_TOKEN", "WEFT_MANAGEMENT_TOKEN", "WEFT_JOIN_TOKEN", "WEFT_DNS_TOKEN_FILE", "WEFT_JOIN_FILE"),
        *("WEFT_CA_KEY", "WEFT_CA_KEY_FILE", "WEFT_TLS_KEY", "WEFT_CREDENTIAL", "WEFT_LOGIN_FILE"),
        *("CONSUL_TOKEN", "CONSUL_HTTP_AUTH", "CONSUL_CLIENT_KEY", "CREDENTIALS_DIRECTORY"),
    ),
    "secret",
)
HARMLESS = {"DATABASE_TOKEN": "its own", "WEFT_CACERT": "/ca.pem", "CONSUL_HTTP_ADDR": "127.0.0.1:1"}
ALL = TOKENS | OTHERS | HARMLESS
ME = pwd.getpwuid(os.geteuid()).pw_name


@pytest.mark.parametrize(
    ("flags", "inherited"),
    [
        ((), ALL),
        (("--user", ME), HARMLESS),
        (("--user", ME, "--pass-token"), HARMLESS | TOKENS),
    ],
)
def test_application_inherits_only_expected_environment_variables(monkeypatch, flags, inherited):
    for name, value in ALL.items():
        monkeypatch.setenv(name, value)
    launches = []

    def become_runner(launch, *_):
        launches.append(launch)
        raise click.exceptions.Exit

    monkeypatch.setattr("weft.telemetry.logs.configure", lambda *_, **__: None)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("weft_instance.runner.process_tree.adopt_orphans", lambda: None)
    monkeypatch.setattr("weft_instance.runner.main.become_runner", become_runner)
    assert run(["run", "--service", "job", *flags, "--", "env"]) == 0
    assert {name: it for name, it in launches[0].program.environment.items() if name in ALL} == inherited


@pytest.mark.skipif(os.geteuid() != 0, reason="another user needs root")
def test_application_run_as_other_user_inherits_no_secret_variables():
    with running_dev() as dev:
        flags = ("--http-addr", dev.http, "--service", "job", "--user", "nobody", sidecar_port_flag())
        command = [*WEFT, "run", *flags, "--", "env"]
        said = subprocess.check_output(command, env=os.environ | ALL, text=True, timeout=60)
    assert {it.partition("=")[0] for it in said.splitlines()} & ALL.keys() == HARMLESS.keys()
