"""The reload command for service managers. The running sidecar starts a successor with our environment."""

import json
import socket
from collections.abc import Mapping
from pathlib import Path

from weft.host.private_socket import handover_socket
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.releases import too_old

from .handover import PACKET_BYTES_MAX, REPLY_TIMEOUT_S, SERVING, connect


def reload(state_dir: Path, environment: Mapping[str, str]) -> None:
    """Has the running sidecar replace itself, and waits for that. Raises EnvironmentProblem on failure."""
    running = connect(handover_socket(state_dir))
    if running is None:
        raise EnvironmentProblem(f"{state_dir}: no running sidecar uses this state directory")
    with running:
        try:
            reply = _request_reload(running, environment)
        except (OSError, ValueError, KeyError) as error:
            raise EnvironmentProblem(f"failed to reload the sidecar at {state_dir}: {error}") from error
    if reply != SERVING:
        why = reply.decode() or "it exited during the reload"
        raise EnvironmentProblem(f"failed to replace the sidecar at {state_dir}: {why}")


def _request_reload(running: socket.socket, environment: Mapping[str, str]) -> bytes:
    """Requests the reload and returns the reply. This may take as long as a sidecar's start."""
    running.settimeout(REPLY_TIMEOUT_S)
    # The sidecar first offers its listening sockets. Skip those packets.
    while (packet := json.loads(running.recv(PACKET_BYTES_MAX)))["more"]:
        pass
    if not packet.get("reloads"):
        raise ValueError(too_old("it"))
    request = json.dumps({"environment": dict(environment)}).encode()
    if len(request) > PACKET_BYTES_MAX:
        raise ValueError(f"the environment is larger than {PACKET_BYTES_MAX} bytes")
    running.send(request)
    running.settimeout(None)
    return running.recv(PACKET_BYTES_MAX)
