"""The tests mirror the rooms, and share code only through helper modules."""

from tests.support.sources import PROJECT, ROOTS, sources

NOT_ROOMS = {
    "registry/access",  # checks every route of every room against every token
    "sidecar/h2/conformance",  # follows the sections of the RFCs
}


def test_each_folder_of_tests_names_a_room() -> None:
    folders = {
        path.parent.relative_to(PROJECT / "tests")
        for root in ROOTS
        for path in (PROJECT / "tests" / root).rglob("*.py")
    }
    assert {str(it) for it in folders if not (PROJECT / it / "__init__.py").exists()} == NOT_ROOMS


def test_nothing_imports_from_a_test_file_or_a_conftest() -> None:
    wrong = [
        source.at(found)
        for source in sources("tests")
        for found in source.imports
        if found.module.startswith("tests.")
        and any(part == "conftest" or part.startswith("test_") for part in found.module.split("."))
    ]
    assert not wrong, "move the shared code to a helper module"
