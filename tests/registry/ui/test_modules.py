"""The imports between the UI's ES modules."""

import re
from graphlib import TopologicalSorter

from registry.ui.files import FOLDER
from weft.kernel.grpc_status import STATUSES

IMPORT = re.compile(r'^(?:import |(?:import|export) [^;"]*\bfrom )"([^"]+)";', re.MULTILINE)


def test_modules_have_no_import_cycle():
    """Type imports in comments do not count, because the browser does not load them."""
    imports = {
        path: {(path.parent / it).resolve() for it in IMPORT.findall(path.read_text())}
        for path in FOLDER.resolve().rglob("*.js")
    }
    assert set() < set().union(*imports.values()) <= imports.keys()
    TopologicalSorter(imports).prepare()  # raises CycleError, which names the modules


def test_tap_knows_the_grpc_statuses_by_their_numbers():
    assert tuple(re.findall(r'"(\w+)"', (FOLDER / "pages/service/grpc.js").read_text())) == STATUSES
