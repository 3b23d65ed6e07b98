"""Real supervisors whose token changes or is revoked. tests/simulation/mesh asserts the times."""

from contextlib import contextmanager

import pytest

from tests.e2e.supervised import server, started
from tests.support.forking import WEFT
from tests.support.processes import children, command_line, free_port, sidecar_port_flag
from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually
from weft.kernel.files import write_private

pytestmark = pytest.mark.invariant("revocation")
RULES = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "read" } mesh = "write"'
MOVED = "no longer depends on an earlier token"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_servers(tmp_path_factory.mktemp("site"), 1) as cluster:
        agent = joining_agent(cluster, "vm")
        agent.start()
        cluster.servers[0].ok("PUT", "/v1/acl/policy", {"Name": "any", "Rules": RULES})
        try:
            yield cluster.servers[0], agent
        finally:
            agent.stop()


@contextmanager
def supervisor(kind, name, address, file):
    """The sidecar's token file is named by the environment."""
    port = free_port()
    common = (f"--http-addr={address}", f"--service={name}", "--drain-timeout=0")
    flag = f"--token-file={file}"
    words = {
        "run": [
            "run",
            *common,
            flag,
            f"--port={port}",
            sidecar_port_flag(),
            "--",
            *server("127.0.0.1", port),
        ],
        "sidecar": ["sidecar", *common, sidecar_port_flag()],
        "gateway": ["gateway", "egress", *common, flag, f"--port={port}"],
    }[kind]
    variables = [f"WEFT_HTTP_TOKEN_FILE={file}"] * (kind == "sidecar")
    with started([*variables, *WEFT, *words]) as (process, output):
        output.expect("in service")
        yield process, output


def sidecars_of(process):
    return [pid for pid in children(process.pid) if "sidecar" in command_line(pid)]


@pytest.mark.parametrize(
    ("kind", "is_at_agent"),
    [
        ("run", True),
        ("sidecar", False),
        ("gateway", True),
        *(pytest.param(*cell, marks=pytest.mark.long) for cell in [("run", False), ("sidecar", True)]),
    ],
)
def test_instance_moves_to_a_new_token_ends_with_it_and_returns_with_the_next(
    site, tmp_path, kind, is_at_agent
):
    registry, agent = site
    name = f"{kind}-{int(is_at_agent)}"
    old, new, last = (registry.ok("PUT", "/v1/acl/token", {"Policies": [{"Name": "any"}]}) for _ in range(3))
    weak = registry.ok("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "other"}]})
    file = tmp_path / "token"
    write_private(file, old["SecretID"].encode())

    def passes():
        rows = registry.ok("GET", f"/v1/health/service/{name}")  # `?passing` would leave out a job
        return {check["Status"] for row in rows for check in row["Checks"]} == {"passing"}

    with supervisor(kind, name, (agent if is_at_agent else registry).told["http"], file) as (process, output):
        first = sidecars_of(process)
        write_private(file, weak["SecretID"].encode())
        output.expect("keeping the old one")
        write_private(file, new["SecretID"].encode())
        output.expect(MOVED)
        registry.ok("DELETE", f"/v1/acl/token/{weak['AccessorID']}")
        registry.ok("DELETE", f"/v1/acl/token/{old['AccessorID']}")
        assert passes() and sidecars_of(process) == first and "sidecar exited" not in output.text

        registry.ok("DELETE", f"/v1/acl/token/{new['AccessorID']}")
        output.expect("instance registration failed; retrying")
        assert not registry.knows(name)

        write_private(file, last["SecretID"].encode())
        eventually(passes, "it returns")
        assert sidecars_of(process) == first
        process.terminate()
        assert process.wait(60) == 0
        said = output.whole()
        assert said.count("begun") == said.count("stopped by SIGTERM") == (kind == "run")
        assert not any(token["SecretID"] in said for token in (old, new, last, weak))
