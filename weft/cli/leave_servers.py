"""Ends a machine's membership at the servers, for `weft leave`. The agent need not run."""

import contextlib
import json
import os
import socket
from pathlib import Path
from typing import Any

from ..kernel.errors import Unavailable, WeftError
from ..kernel.linux import memfd_create
from . import systemd_units
from .api_client import ApiClient, ApiError
from .join import AGENT

DATA_DIR = Path("/var/lib/weft-agent")  # of the unit
TIMEOUT_S = 10.0  # a server without a leader says so sooner


class Departure:
    """Reads what the agent knows, so make it before the agent stops. `api` is the agent's."""

    def __init__(self, api: ApiClient) -> None:
        self._api = api.without_waiting().anew(TIMEOUT_S)
        self._membership = _membership()
        self._has_agent = systemd_units.show(AGENT, "LoadState") != "not-found"
        self._runs = systemd_units.show(AGENT, "ActiveState") == "active"
        self._problem = "its agent does not run"
        self._is_clone = bool(self._membership) and self._is_copy()

    def ask_agent(self) -> None:
        """An agent that never joined has its own way to the servers, and takes its node away itself."""
        if self._runs and not self._membership:
            try:
                self._api.call("PUT", "/v1/agent/leave")
                self._problem = ""
            except WeftError as error:
                self._problem = str(error)

    def tell_servers(self) -> str:
        """Once the agent has stopped. Returns what is left for the operator to do, or ""."""
        if self._is_clone:
            return ""  # the node is the original's
        if self._membership:
            self._problem = self._remove()
        if not self._problem or not (self._membership or self._has_agent):
            return ""
        node = self._membership.get("node") or _node_name()[0] or socket.gethostname()
        return (
            f"the servers may still list the node {node} ({self._problem}); "
            f"run on a server: weft operator remove-agent {node}"
        )

    def _is_copy(self) -> bool:
        from registry.host import machine_id

        if self._runs:
            with contextlib.suppress(WeftError):
                return bool(self._api.get("/v1/agent/membership")["State"] == "clone")
        return _node_name()[1] not in ("", machine_id())

    def _remove(self) -> str:
        """The problem, or ""."""
        member, problem = self._membership, "no server answers"
        tokens = [it for it in (member.get("acl_secret"), self._api.token) if it] or [""]
        with os.fdopen(memfd_create("root"), "w") as root:
            print(member["registry_ca_pem"], file=root, flush=True)
            for address in member["https_addresses"]:
                server = ApiClient(
                    f"https://{address}", "", f"/proc/self/fd/{root.fileno()}", timeout_s=TIMEOUT_S
                ).without_waiting()
                try:
                    return _remove_at([server.as_token(it) for it in tokens], member["node"])
                except Unavailable:
                    continue
                except WeftError as error:
                    problem = str(error)
        return problem


def _remove_at(callers: list[ApiClient], node: str) -> str:
    """Why the server refuses each caller, or "". Raises Unavailable, and ApiError without a leader."""
    refusal = ""
    for api in callers:
        try:
            api.call("DELETE", f"/v1/operator/agent/{node}")
        except ApiError as error:
            if error.status != 403:
                raise
            refusal = str(error)
        else:
            return ""
    with contextlib.suppress(WeftError):  # older servers let an agent remove only its node
        callers[0].without_waiting().call("PUT", "/v1/catalog/deregister", None, {"Node": node})
    return refusal


def _membership() -> dict[str, Any]:
    """Empty if the agent has not joined, or the file is damaged."""
    try:
        found = json.loads((DATA_DIR / "membership.json").read_bytes())
    except (OSError, ValueError):
        return {}
    is_whole = isinstance(found, dict) and {"node", "registry_ca_pem", "https_addresses"} <= found.keys()
    return found if is_whole else {}


def _node_name() -> tuple[str, str]:
    """The node's name, and the id of the machine that had it."""
    try:
        name, _, machine = (DATA_DIR / "node-name").read_text(errors="replace").strip().partition(" ")
    except OSError:
        return "", ""
    return name, machine
