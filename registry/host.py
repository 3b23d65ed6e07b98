"""Facts about this machine, which both the server and the agent need."""

import socket
from pathlib import Path

from weft.protocol.node_names import default_node_name

LOOPBACK = "127.0.0.1"
MACHINE_ID = Path("/etc/machine-id")


def machine_name() -> str:
    """Returns the node's name that the host name gives, before any join."""
    return default_node_name(socket.gethostname())


def spelling_of(node: str) -> str:
    """Returns the host name if that converts to `node`, and otherwise `node`."""
    return socket.gethostname() if machine_name() == node else node


def machine_id() -> str:
    """Returns the machine-id(5), which tells clones apart. Returns "" if it is missing, as in containers."""
    try:
        return MACHINE_ID.read_text(encoding="ascii", errors="replace").strip()[:64]
    except OSError:
        return ""


def is_port_free(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError:
            return False
    return True
