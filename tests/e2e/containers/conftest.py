"""One engine for all tests of containers, with the image `weft` in it."""

from collections.abc import Iterator

import pytest

from tests.support.machines.docker_daemon import Engine, add_base, build, own_engine


@pytest.fixture(scope="session")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    with own_engine() as running:
        add_base(running)
        build(running, tmp_path_factory.mktemp("context"), "weft", with_compiler=False)
        yield running
