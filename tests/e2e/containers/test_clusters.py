"""The demo of two clusters, in containers."""

import pytest

from tests.e2e.clusters_demo import DEMO, tell
from tests.support.machines.docker_daemon import Engine, add_prometheus
from tests.support.plugins import external_programs

pytestmark = [pytest.mark.long, *map(pytest.mark.peer, ("dockerd", "docker-compose", "prometheus", "curl"))]
WHOLE, SHORT = ((), 60), (("--cut", "1"), 1)  # the options, and the seconds for which they cut the link


def held_by(engine: Engine) -> list[set[str]]:
    lists = (("ps", "-aq"), ("network", "ls", "-q"), ("volume", "ls", "-q"))
    return [set(engine.ask(*words).split()) for words in lists]


def test_demo_passes_twice_and_leaves_no_docker_resources(engine: Engine, tmp_path_factory) -> None:
    external_programs.require("docker-compose")
    add_prometheus(engine)
    before = held_by(engine)
    for options, cut_s in WHOLE, SHORT:
        said = tell(engine.beside(DEMO, "--once", *options), tmp_path_factory.mktemp("demo"), steps=9)
        assert f"Cut the link for {cut_s} s" in said
        assert "✓ a server of east does not" in said
        assert held_by(engine) == before
