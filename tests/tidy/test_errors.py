"""The command line turns only a WeftError into one line and an exit code."""

import importlib

from tests.support.sources import sources
from weft.kernel.errors import WeftError


def test_all_errors_belong_to_one_hierarchy():
    for source in (it for it in sources() if it.path.name == "errors.py"):
        for it in vars(importlib.import_module(source.name)).values():
            if isinstance(it, type) and issubclass(it, BaseException) and it.__module__ == source.name:
                assert issubclass(it, WeftError)
