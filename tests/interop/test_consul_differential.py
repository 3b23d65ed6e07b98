"""The same requests to a real Consul and to Weft. What differs must stand in docs/reference/consul-api.md."""

import re

import pytest

from tests.interop.consul_differential import access, agent, catalog, commands, keys, mesh, sides
from tests.interop.consul_differential.compare import Differential
from tests.support.plugins import external_programs
from tests.support.processes import Processes
from tools.pages.consul_differences import AGENT, REASONS, SERVER

pytestmark = [pytest.mark.system, pytest.mark.peer("consul")]

GROUPS = (  # each builds on the rows of those before it
    *(access.acls, access.rights, access.open_dns),
    *(catalog.registrations, catalog.reads, catalog.queries),
    *(agent.odd_registrations, agent.services, agent.changes, agent.events),
    *(keys.keys, keys.sessions, keys.locks, keys.transactions, keys.watches),
    *(mesh.intentions, mesh.config_entries),
)


@pytest.mark.parametrize("way", [SERVER, AGENT])
def test_all_differences_from_consul_are_documented(way, tmp_path):
    consul = external_programs.require("consul")
    with Processes(tmp_path, stop_grace_s=0) as processes:
        both = Differential(sides.start(processes, tmp_path, consul, through_agent=way == AGENT), consul)
        for group in GROUPS:
            group(both)
        if way == AGENT:
            commands.commands(both, tmp_path)
    (tmp_path / "differences.txt").write_text("\n".join(both.found))

    patterns = [pattern for it in REASONS for row in it.rows for pattern in row.patterns_of(way)]
    problems = [f"not listed: {it}" for it in both.found if not any(re.search(each, it) for each in patterns)]
    problems += [f"gone: {it}" for it in patterns if not any(re.search(it, each) for each in both.found)]
    if problems:
        pytest.fail("\n".join(["mend Weft, or edit consul_differences.py:", *problems]), pytrace=False)
