"""The benchmarks' Go program is built outside of the worker's network."""

import pytest

from bench import real
from tests.support.plugins.own_network import outside


@pytest.fixture(autouse=True)
def _go_program(request):
    if any("go" in it.args for it in request.node.iter_markers("peer")):
        with outside():
            real.program()
