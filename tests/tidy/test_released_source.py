"""Tests unpack a released version while processes of that version run."""

import os

import pytest

from tests.support.real_processes.released import released_source

pytestmark = pytest.mark.system


def test_unpacking_release_twice_does_not_replace_files(tmp_path):
    module = released_source(tmp_path) / "weft/__init__.py"
    with module.open() as imported:
        released_source(tmp_path)
        assert os.path.samestat(os.fstat(imported.fileno()), module.stat())
