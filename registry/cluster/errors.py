"""Errors of operating a cluster, under registry.errors.

RegistryError
├── ArchiveInvalid     expected: not a snapshot archive, or a damaged one
├── OperatorKeyMissing expected: the CA of a snapshot is sealed by a key that this server does not have
├── OtherCluster       expected: a snapshot would make this cluster another one, and nobody has said yes
├── RestoreLocksOut    expected: nobody could manage the restored cluster
├── BootstrapFailed    expected: the servers that were found do not make one cluster
├── SecondCluster      expected: this server has founded a cluster, and its old one still runs
├── Removed            expected: this server is no member of its cluster any more
└── EngineHasNoMembers expected: this consensus engine keeps its own members
"""

from collections.abc import Sequence
from pathlib import Path

from weft.kernel.codes import Code, Coded
from weft.kernel.errors import ConfigError, EnvironmentProblem, UsageError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..errors import RegistryError


class ArchiveInvalid(RegistryError, UsageError):
    """Expected. The file is not a valid snapshot archive; the message names the defect.

    Nothing was restored.
    """


class OperatorKeyMissing(RegistryError, UsageError):
    """Expected. This server lacks the operator key that encrypts the snapshot's CA.

    Nothing was restored. Keys are named by their fingerprints.
    """

    def __init__(self, needed: str, available: Sequence[str]) -> None:
        super().__init__(
            f"nothing was restored: the snapshot's CA is sealed by operator key {needed}, and this server "
            f"has {', '.join(available)}; put the missing key on a line of its own into the file of "
            "--ca-key-file on every server, restart them, and restore again"
        )


class OtherCluster(RegistryError, UsageError):
    """Expected. The snapshot is another cluster's, and this cluster is in use. Nothing was restored."""

    def __init__(self, here: str, theirs: str) -> None:
        super().__init__(
            "nothing was restored: the snapshot is from another cluster, and this one is in use. Its trust "
            f"domain {here} would become {theirs}, and its tokens, agents and services would be gone. "
            "To proceed, restore with --replace-cluster (in the API: ?replace-cluster)"
        )


class RestoreLocksOut(RegistryError, UsageError):
    """Expected. Nothing was restored, because nobody could manage the cluster afterwards."""

    coded = Coded(Code.RESTORE_REFUSED)

    def __init__(self) -> None:
        super().__init__(
            "nothing was restored: no lasting token could manage the cluster afterwards. Restore with a "
            "global-management token that never expires, because the token that restores stays"
        )


class BootstrapFailed(RegistryError, ConfigError):
    """Expected. Flags of the servers contradict each other; the message names the servers."""


class SecondCluster(RegistryError, EnvironmentProblem):
    """Expected. This server has founded or restored a cluster while its old cluster still runs.

    The server must stop. It refuses to start again while the old cluster answers.
    """

    def __init__(self, old: pb.Identity, data_dir: Path | None, *, is_restored: bool) -> None:
        runs = f"its old cluster {old.cluster_id} still runs at {old.address}"
        join = (
            f"stop this server, move {data_dir.resolve() if data_dir else 'its data directory'} aside, and "
            "start it again"
        )
        super().__init__(
            f"this server has restored a backup, but {runs}. To keep the restored cluster, stop the old "
            f"servers. To drop all writes and revocations since the restore instead, {join}; then "
            "save a snapshot of the old cluster and restore it, so that the agents return"
            if is_restored
            else f"this server has founded a second cluster: {runs}. To join the old cluster, {join}. "
            "To keep the new cluster instead, stop the old servers"
        )
        self.coded = Coded(Code.RESTORED_BESIDE_CLUSTER if is_restored else Code.OUTSIDE_CLUSTER)


class Removed(RegistryError, EnvironmentProblem):
    """Expected. This server is no longer a member of its cluster, and has to stop."""

    coded = Coded(Code.OUTSIDE_CLUSTER)


class EngineHasNoMembers(RegistryError, UsageError):
    """Expected. The consensus engine (etcd) manages its own members, so they are changed with its tools."""
