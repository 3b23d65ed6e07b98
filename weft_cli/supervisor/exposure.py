"""Sans-IO. Words for an application that listens beyond loopback, where no intention guards it.

The supervisor appends the addresses to its check's output, which registries of all versions pass on. Doctor
reads them there, and so does registry/ui/static/pages/service/instances.js. So `MARKER` must not change.
"""

from collections.abc import Sequence

MARKER = "; reachable past the mesh at "
REMEDY = "bind it to 127.0.0.1, or declare the port with --public-port"


def check_output(note: str, addresses: Sequence[str]) -> str:
    return note + MARKER + ", ".join(addresses) if addresses else note


def addresses_in(output: str) -> list[str]:
    return output.partition(MARKER)[2].split(", ") if MARKER in output else []


def describe(addresses: Sequence[str]) -> str:
    return f"listens on {', '.join(addresses)}, where other machines can bypass its intentions; {REMEDY}"
