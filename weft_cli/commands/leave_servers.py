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
TIMEOUT_S = 10.0  # the request timeout; long enough for a server to report that it has no leader


class NodeRemoval:
    """Removes this node from the cluster. Create it while the agent runs, since it queries the agent."""

    def __init__(self, api: ApiClient) -> None:
        self._api = api.without_waiting().fresh_copy(TIMEOUT_S)
        self._membership = _read_agent_file("membership.json", "node", "registry_ca_pem", "https_addresses")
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
        if self._state in ("clone", "removed") or _read_agent_file("place.json").get("clone_of"):
            return ""  # the node is already removed, or belongs to the machine that this one was cloned from
        if self._membership:
            self._problem = self._remove()
        if not self._problem or not (self._membership or self._has_agent):
            return ""
        node = self._membership.get("node") or _node_name()
        return (
            f"the servers may still list the node {node} ({self._problem}); "
            f"unless another machine has that name, run on a server: weft operator remove-agent {node}"
        )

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


def _read_agent_file(name: str, *needed: str) -> dict[str, Any]:
    """Reads a JSON file of the agent. Returns {} if it is missing, damaged, or lacks a `needed` key."""
    try:
        document = json.loads((DATA_DIR / name).read_bytes())
    except OSError, ValueError:
        return {}
    return document if isinstance(document, dict) and set(needed) <= document.keys() else {}


def _node_name() -> str:
    with contextlib.suppress(OSError, IndexError):
        return (DATA_DIR / "node-name").read_text(errors="replace").split()[0]
    return default_node_name(socket.gethostname())
