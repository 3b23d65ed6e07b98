"""Definition files that are given as text."""

from registry.local_services.definition_files import Definitions


def read_definitions(files, home):
    """`files` are names and contents. Raises what the first wrong one does."""
    found = Definitions()
    for name, text in files:
        found.add(name, text, home)
    return found
