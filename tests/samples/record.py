"""Records samples with the code of a release.

python -m tests.samples.record cluster COMMIT   # its data directory, its log in etcd and its snapshot
python -m tests.samples.record machine COMMIT   # the state of its agent, its sidecar and its login
python -m tests.samples.record files COMMIT     # its backup, and the files that only newer releases have
python -m tests.samples.record states           # what the previous release makes of each sample log
"""

import base64
import json
import lzma
import os
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec

from tests.samples.logs import ETCD_PREFIX, SAMPLES, SUFFIX
from tests.samples.state_files import cluster_files, files_below, machine_files
from tests.support.other_programs.etcd import running_etcd
from tests.support.real_processes.agents import joining_agent, when_known
from tests.support.real_processes.released import PREVIOUS_RELEASE, released_source, released_weft
from tests.support.real_processes.sample_cluster_data import start_alone, store
from tests.support.real_processes.servers import LoopbackServers, Server, prepare


def write_sample(name: str, content: Any) -> None:
    packed = lzma.compress(msgspec.msgpack.encode(content), preset=9 | lzma.PRESET_EXTREME)
    (SAMPLES / f"{name}{SUFFIX}").write_bytes(packed)


def use(cluster: LoopbackServers, server: Server, weft: tuple[str, ...]) -> bytes:
    """Runs the server through a short life that includes a restore. Returns the snapshot."""
    start_alone(server, weft)
    store(server)
    _, _, archive = server.call("GET", "/v1/snapshot")
    agent = joining_agent(cluster, f"beside-{server.name}")
    agent.weft = weft
    agent.start()
    try:
        when_known(cluster, agent.name)
        definition = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {"Port": 21000}}}
        agent.ok("PUT", "/v1/agent/service/register?credential", definition)
    finally:
        agent.kill()
    server.ok("PUT", "/v1/snapshot", archive)
    server.ok("PUT", "/v1/kv/after-the-restore", b"written")
    server.stop()
    return archive


def record_cluster(folder: Path, commit: str) -> None:
    weft = released_weft(folder, commit)
    with running_etcd(folder / "etcd") as etcd, closing(prepare(folder)) as cluster:
        on_raft = cluster.add("--bootstrap-expect=1")
        archive = use(cluster, on_raft, weft)
        use(cluster, cluster.add("--consensus", etcd.url(ETCD_PREFIX)), weft)
        pairs = json.loads(etcd.ctl("get", "--prefix", ETCD_PREFIX, "--write-out=json"))["kvs"]
    sample = {
        "raft": files_below(on_raft.data),
        "etcd": {base64.b64decode(pair["key"]): base64.b64decode(pair.get("value", "")) for pair in pairs},
        "snapshot": archive,
        "operator_key": (folder / "ca.key").read_bytes(),
    }
    write_sample(f"cluster-{commit[:8]}", sample)


def record_machine(folder: Path, commit: str) -> None:
    write_sample(f"machine-{commit[:8]}", machine_files(folder, commit))


def record_files(folder: Path, commit: str) -> None:
    write_sample(f"files-{commit[:8]}", cluster_files(folder, commit))


def record_states(folder: Path) -> None:
    environment = os.environ | {"PYTHONPATH": str(released_source(folder, PREVIOUS_RELEASE))}
    packed = subprocess.check_output([sys.executable, SAMPLES / "logs.py"], env=environment)
    write_sample("states", msgspec.msgpack.decode(packed))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        recorders = {
            "cluster": record_cluster,
            "machine": record_machine,
            "files": record_files,
            "states": record_states,
        }
        recorders[sys.argv[1]](Path(scratch), *sys.argv[2:])
