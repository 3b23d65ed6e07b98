"""Each command of each released command line runs against today's servers, on data of every level."""

import json
import os
import re
import select
import shlex
import signal
import subprocess
import sys
from collections import UserDict
from contextlib import closing, nullcontext
from pathlib import Path
from typing import NamedTuple

import pytest
from google.protobuf.descriptor_pool import Default
from registry.levels import FeatureLevel

from registry.api.mesh.released_fields import LAST_FIELDS
from tests.e2e.released_cli.data import PopulatedCluster, entry
from tests.support.identity.external_ca import ExternalAuthority, pem
from tests.support.processes import Child, free_port
from tests.support.real_processes.released import (
    FOURTH_RELEASE,
    RELEASED_COMMANDS,
    RELEASES,
    THIRD_RELEASE,
    released_source,
    released_weft,
)
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually

TIMEOUT_S = 60
ROW = re.compile(r"(?:\[(\d)-(\d)?\] )?(& )?(.+?)(?: => (.+?))?(?: exit (\d))?")
LIST_FIELDS = """
import json
from weft.pb.mesh.v1.mesh_pb2 import DESCRIPTOR

messages = list(DESCRIPTOR.message_types_by_name.values())
for it in messages:
    messages += it.nested_types
print(json.dumps({it.full_name: sorted(it.fields_by_name) for it in messages}))
"""
NOT_RUN = {
    "is a server itself; see tests/e2e/cluster/test_upgrade_from_release.py": ("dev", "server"),
    "works on the data directory of a server of its own version": ("operator raft recover",),
    "changes this machine's units or firewall": (
        *("join", "leave", "enable", "disable"),
        *(f"redirect {it}" for it in ("hold", "list", "names", "off", "on", "status")),
    ),
}


class Case(NamedTuple):
    releases: tuple[str, ...]
    is_daemon: bool
    line: str
    text: str
    exit_code: int

    @classmethod
    def parse(cls, row):
        first, last, daemon, line, text, code = ROW.fullmatch(row).groups()
        releases = RELEASES[int(first or 1) - 1 : int(last or len(RELEASES))]
        return cls(releases, bool(daemon), line, text or "", int(code or 0))

    @property
    def command(self):
        return max((it for it in RELEASED_COMMANDS if f"{self.line} ".startswith(f"{it} ")), key=len)


_ROWS = Path(__file__).with_name("cases.txt").read_text().splitlines()
CASES = [Case.parse(it) for it in _ROWS if it and not it.startswith("#")]


class Names(UserDict):
    def __missing__(self, name):
        return {"port": free_port}[name]()


class CommandLine:
    """A release's command line. `folder` is its working directory, and has its token."""

    def __init__(self, folder, release, address):
        self._folder = folder
        variables = {"PATH": os.environ["PATH"], "HOME": folder, "TMPDIR": folder, "WEFT_HTTP_ADDR": address}
        source = released_source(folder, release)
        self._server = Child(
            [sys.executable, Path(__file__).with_name("fork_server.py"), source, *RELEASED_COMMANDS],
            cwd=folder,
            env=variables | {"WEFT_HTTP_TOKEN_FILE": folder / "token"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        self.commands = json.loads(self._server.stdout.readline())

    def close(self):
        self._server.communicate()

    def _has_exited(self, within_s=0):
        return bool(select.select([self._server.stdout], [], [], within_s)[0])

    def failure_of(self, case, names):
        """Returns "" if the command does what the case expects."""
        words, ready = shlex.split(case.line.format_map(Names(names))), self._folder / "ready"
        ready.unlink(missing_ok=True)
        self._server.stdin.write(
            json.dumps(words + [f"--ready-file={ready}"] * case.is_daemon).encode() + b"\n"
        )
        pid = int(self._server.stdout.readline())
        try:
            if case.is_daemon:
                eventually(lambda: ready.exists() or self._has_exited(), case.line, TIMEOUT_S)
                if ready.exists():
                    os.kill(pid, signal.SIGTERM)
            self._has_exited(TIMEOUT_S)
        finally:
            if not self._has_exited():
                os.kill(pid, signal.SIGKILL)
        code, said = (
            int(self._server.stdout.readline()),
            (self._folder / "output").read_text(errors="replace"),
        )
        has_crashed = re.search(r"Traceback|internal error|a bug", said)
        if code == case.exit_code and case.text.format_map(names) in said and not has_crashed:
            return ""
        return f"$ weft {case.line}\nexit {code}: {said[-1500:]}"


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(PopulatedCluster(tmp_path)) as it:
        it.start()
        it.fill()
        yield it


def test_every_released_command_has_a_case():
    not_run = [it for commands in NOT_RUN.values() for it in commands]
    assert sorted([*{it.command for it in CASES}, *not_run]) == sorted(RELEASED_COMMANDS)


@pytest.mark.long
def test_data_uses_every_level(site):
    eventually(lambda: not site.ok("GET", "/v1/catalog/node/lost"), "the lost agent's node is deregistered")
    unused = []

    def is_complete():  # the leader writes some by itself
        unused[:] = sorted({*FeatureLevel} - site.levels())
        return not unused

    try:
        eventually(is_complete, "the data uses every level", 20)
    finally:
        assert not unused, "add data of these levels to data.py"


@pytest.mark.invariant("versions")
@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES, ids=lambda it: it[:7])
def test_released_commands_work_on_data_of_every_level(site, tmp_path, release):
    with (
        closing(CommandLine(tmp_path, release, site.agent.told["http"])) as weft,
        site.supervisor() if "unit reload" in weft.commands else nullcontext(),
    ):
        assert "intention list" in weft.commands
        cases = [it for it in CASES if it.command in weft.commands and release in it.releases]
        failures = [why for it in cases if (why := weft.failure_of(it, site.names))]
    print(f"{len(cases)} cases of {len({it.command for it in cases})} commands")
    assert not failures, "\n".join(failures)


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(
    "release",
    [pytest.param(it, id=it[:7], marks=[] if it == THIRD_RELEASE else pytest.mark.long) for it in RELEASES],
)
def test_released_cli_backs_up_and_explains_a_cluster_without_peering(tmp_path, release):
    with running_servers(tmp_path, 1) as cluster:
        server = cluster.leader()
        sources = [{"Name": "web", "Action": "allow"}]
        server.ok("PUT", "/v1/config", entry("service-intentions", "orders", Sources=sources))
        server.ok("PUT", "/v1/config", entry("service-defaults", "orders", MaxInboundRequests=8))
        for name, upstreams in ("orders", []), ("web", [{"DestinationName": "orders", "LocalBindPort": 1}]):
            sidecar = {"SidecarService": {"Port": free_port(), "Proxy": {"Upstreams": upstreams}}}
            server.ok("PUT", "/v1/agent/service/register", {"Name": name, "Port": 9, "Connect": sidecar})
        with closing(CommandLine(tmp_path, release, server.told["http"])) as weft:
            for row in (
                "explain web orders => allow",
                "backup nightly => verified",
                "intention update web orders --description changed",
                "intention read web orders => changed",
            ):
                case = Case.parse(row)
                assert case.command not in weft.commands or not weft.failure_of(case, {})


@pytest.mark.invariant("versions")
@pytest.mark.parametrize(
    "release", [THIRD_RELEASE, pytest.param(FOURTH_RELEASE, marks=pytest.mark.long)], ids=lambda it: it[:7]
)
def test_release_backs_up_a_ca_whose_key_id_an_external_ca_chose(tmp_path, release):
    with running_servers(tmp_path, 1) as cluster:
        server, company = cluster.leader(), ExternalAuthority.root()
        signed = company.sign(server.ok("POST", "/v1/connect/ca/csr")["CSR"], key_id=b"\x01" * 20)
        server.ok("PUT", "/v1/connect/ca/chain", {"Certificates": pem(signed, company.certificate)})
        with closing(CommandLine(tmp_path, release, server.told["http"])) as weft:
            for row in "backup nightly => verified", "ca roots":
                assert not weft.failure_of(Case.parse(row), {})


@pytest.mark.invariant("versions")
@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES[:4], ids=lambda it: it[:7])  # 0.4.0 knows the data below
def test_released_server_refuses_a_backup_with_newer_data(tmp_path, release):
    with running_servers(tmp_path, 1) as cluster:
        new = cluster.leader()
        new.ok("PUT", "/v1/config", entry("proxy-defaults", "global", AccessLogs={"GRPCMessage": True}))
        archive = new.call("GET", "/v1/snapshot")[2]
        new.stop()
        old = cluster.add("--bootstrap-expect=1")
        old.weft = released_weft(tmp_path, release)
        old.start()
        cluster.when_ready()
        old.ok("PUT", "/v1/kv/kept", b"1")
        status, _, why = old.call("PUT", "/v1/snapshot?replace-cluster", archive)
        assert status == 400
        assert re.search(b"is of a newer Weft|as new as its writer", why)
        assert old.ok("GET", "/v1/kv/kept")


def test_released_fields_are_those_of_0_3_0(tmp_path):
    done = subprocess.check_output(
        [sys.executable, "-c", LIST_FIELDS], cwd=released_source(tmp_path, FOURTH_RELEASE)
    )
    released = json.loads(done)
    for name, last in LAST_FIELDS.items():
        fields = Default().FindMessageTypeByName(name).fields
        assert sorted(it.name for it in fields if it.number <= last) == released[name]
