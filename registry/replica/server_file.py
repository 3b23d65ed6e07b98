"""`<data dir>/SERVER` holds the ids of this server and its cluster.

A server whose disk was emptied has forgotten its votes, so it must return with a new id. The first start
creates the log before this file. So if this file exists without a log, the log was removed.
"""

import json
import uuid
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from weft.kernel.errors import DataDirProblem
from weft.kernel.files import write_private
from weft.kernel.presence import exists

from ..raft.config import ID_BYTES_MAX
from .data_dir import START_EMPTY

_FILE = "SERVER"
_BYTES_MAX = 4096


@dataclass(frozen=True, slots=True)
class ServerFile:
    """The content of the SERVER file. `cluster_id` is "" until the server belongs to a cluster."""

    server_id: str
    cluster_id: str = ""

    def with_cluster_id(self, cluster_id: str) -> ServerFile:
        return replace(self, cluster_id=cluster_id)

    def save(self, directory: Path) -> None:
        """Writes the SERVER file durably. Raises EnvironmentProblem."""
        write_private(directory / _FILE, (json.dumps(asdict(self)) + "\n").encode())


def new_server_id(entropy: Callable[[int], bytes]) -> str:
    return str(uuid.UUID(bytes=entropy(16), version=4))


def derive_cluster_id(server_ids: Iterable[str]) -> str:
    """Derives the cluster id from the founding servers' ids, so that they need not negotiate it."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, "weft-cluster:" + ",".join(sorted(server_ids))))


def load(directory: Path) -> ServerFile | None:
    """Reads the SERVER file. Returns None if it does not exist yet. Raises DataDirProblem, OSError."""
    path = directory / _FILE
    if not exists(path):
        return None
    try:
        with path.open("rb") as file:
            ids = ServerFile(**json.loads(file.read(_BYTES_MAX)))
        if not 0 < len(ids.server_id) <= ID_BYTES_MAX or not isinstance(ids.cluster_id, str):
            raise ValueError("invalid server id or cluster id")
    except (ValueError, TypeError) as error:
        raise DataDirProblem(f"{path}: is damaged ({error}); {START_EMPTY}") from error
    return ids
