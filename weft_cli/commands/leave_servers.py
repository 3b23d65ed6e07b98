"""Ends a machine's membership at the servers, for `weft leave`. The agent need not run."""

import contextlib
import json
import os
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Any

from weft.api_client.client import ApiClient, ApiError
from weft.host.linux import memfd_create
from weft.kernel.errors import Unavailable, WeftError
from weft.protocol.node_names import default_node_name
from weft_instance.supervisor.gateway_instance import local_ip

from ..units import systemd
from .join import AGENT, SETTINGS_FILE

if TYPE_CHECKING:
    from weft.answers.catalog import NodeServices

DATA_DIR = Path("/var/lib/weft-agent")  # as set in weft-agent.service
_NEEDED = "node", "registry_ca_pem", "https_addresses"  # of the agent's membership
TIMEOUT_S = 10.0  # the request timeout; long enough for a server to report that it has no leader


class NodeRemoval:
    """Removes this node from the cluster. Create it while the agent runs, since it queries the agent."""

    def __init__(self, api: ApiClient) -> None:
        self._api = api.without_waiting().fresh_copy(TIMEOUT_S)
        self._membership = _read_json(DATA_DIR / "membership.json", *_NEEDED) or _read_json(
            _retry_file(), *_NEEDED
        )
        self._is_unanswered = False
        self._has_agent = SETTINGS_FILE.exists() or DATA_DIR.exists()
        self._runs = systemd.show(AGENT, "ActiveState") == "active"
        self._problem = "its agent is not running"
        self._state = ""
        if self._runs and self._membership:
            with contextlib.suppress(WeftError):
                self._state = self._api.get("/v1/agent/membership")["State"]

    def leave_via_agent(self) -> None:
        """Asks the agent to deregister its node, if the agent was set up without a join token. In that case
        only the agent holds the necessary ACL token."""
        if self._runs and not self._membership:
            try:
                self._api.call("PUT", "/v1/agent/leave")
                self._problem = ""
            except WeftError as error:
                self._problem = str(error)

    def leave_via_servers(self) -> str:
        """Asks the servers to remove this node. Call this after the agent has stopped. Returns instructions
        for the operator if the node may still be listed, else ""."""
        if self._state in ("clone", "removed") or _read_json(DATA_DIR / "place.json").get("clone_of"):
            return ""  # the node is already removed, or belongs to the machine that this one was cloned from
        if self._membership:
            self._problem = self._remove()
        if not self._problem or not (self._membership or self._has_agent):
            return ""
        node = self._membership.get("node") or _node_name()
        retry = "run `weft leave` again, or " if self._is_unanswered else ""
        return (
            f"the servers may still list the node {node} ({self._problem}); {retry}"
            f"unless another machine has that name, run on a server: weft operator remove-agent {node}"
        )

    def save_for_retry(self) -> None:
        """Keeps the agent's token until a server has answered. Call it before the agent's files go."""
        if self._is_unanswered:
            kept = {key: self._membership.get(key) for key in (*_NEEDED, "acl_secret")}
            systemd.write(_retry_file(), json.dumps(kept))
        else:
            _retry_file().unlink(missing_ok=True)

    def _remove(self) -> str:
        """Removes the node through any server. Returns the reason for a failure, or ""."""
        member = self._membership
        problem = "no server answers"
        tokens = [token for token in (member.get("acl_secret"), self._api.token) if token] or [""]
        with os.fdopen(memfd_create("root"), "wb", buffering=0) as root:
            root.write(member["registry_ca_pem"].encode())
            for address in member["https_addresses"]:
                try:
                    ca_file = f"/proc/self/fd/{root.fileno()}"
                    server = ApiClient(f"https://{address}", "", ca_file, timeout_s=TIMEOUT_S)
                    clients = [server.with_token(token).without_waiting() for token in tokens]
                    return self._remove_with_clients(clients)
                except Unavailable:
                    continue
                except WeftError as error:
                    problem = str(error)
        self._is_unanswered = True
        return problem

    def _remove_with_clients(self, callers: list[ApiClient]) -> str:
        """Tries to remove the node with each client in turn. Returns the reason for a failure, or "". Raises
        Unavailable, or ApiError if there is no leader."""
        node = self._membership["node"]
        refusal = ""
        for api in callers:
            try:
                if self._state != "joined" and (address := _other_machine_address(api, node)):
                    return f"it is at {address}, so this machine may be a clone"
                api.call("DELETE", f"/v1/operator/agent/{node}")
                return ""
            except ApiError as error:
                if error.status != 403:
                    raise
                refusal = str(error)
        return refusal


def _other_machine_address(api: ApiClient, node: str) -> str:
    document: NodeServices | None = api.get(f"/v1/catalog/node/{node}")
    if not document or document["Node"]["Node"].lower() != node.lower():
        return ""  # the API may match a name such as `db` as the prefix of another node's id
    return "" if local_ip(document["Node"]["Address"]) else document["Node"]["Address"]


def _retry_file() -> Path:
    """No agent reads it, so the machine can join another cluster if this one is gone for good."""
    return systemd.SETTINGS / "leaving.json"


def _read_json(path: Path, *needed: str) -> dict[str, Any]:
    """Returns {} if the file is missing, damaged, or lacks a `needed` key."""
    try:
        document = json.loads(path.read_bytes())
    except OSError, ValueError:
        return {}
    return document if isinstance(document, dict) and set(needed) <= document.keys() else {}


def _node_name() -> str:
    with contextlib.suppress(OSError, IndexError):
        return (DATA_DIR / "node-name").read_text(errors="replace").split()[0]
    return default_node_name(socket.gethostname())
