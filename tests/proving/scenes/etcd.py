"""Three members of etcd, which call each other through upstreams. Their health check needs a quorum."""

import json
import re
from pathlib import Path

from tests.proving.scene import Scene
from tests.proving.twins import DIRECT, MESH, WAYS, Twins

scene = Scene("etcd", packages=("etcd-client",), machines=("e1", "e2", "e3"), by_name=True)
ETCDCTL = ("env", "ETCDCTL_API=3", "etcdctl", "--command-timeout=2s")
PORTS = {MESH: 2379, DIRECT: 3379}


@scene.starts
def start(mesh):
    mesh.put(
        "/v1/config",
        {"Kind": "service-defaults", "Name": "etcd", "TransparentProxy": {"DialedDirectly": True}},
    )
    for caller in "etcd", "etcdctl":
        mesh.weft(f"intention create {caller} etcd")
    hosts = list(map(mesh.machine, scene.machines))
    to_peers = " ".join(f"--upstream etcd/{it.name}:peer=2380{it.name[1]}" for it in hosts)
    to_members = " ".join(f"--upstream etcd/{it.name}=2379{it.name[1]}" for it in hosts)
    mesh.front.run(f"weft enable etcdctl {to_members} --token-file team.token")
    for way, port in PORTS.items():
        members = ",".join(f"{it.name}={url(it, way, port + 1)}" for it in hosts)
        mesh.front.write(f"/root/etcd-{way}", ",".join(url(it, way, port) for it in hosts))
        for host in hosts:
            own = f"http://{'127.0.0.1' if way == MESH else host.address}"
            typed = (
                f"etcd --name {host.name} --data-dir {way}.etcd --initial-cluster {members} "
                f"--listen-client-urls {own}:{port} --advertise-client-urls {url(host, way, port)} "
                f"--listen-peer-urls {own}:{port + 1} --initial-advertise-peer-urls "
                f"{url(host, way, port + 1)}"
            )
            flags = f"--id {host.name} --port client=2379 --port peer=2380 --check-http /health {to_peers}"
            supervisor = f"weft run --service etcd {flags} --token-file team.token -- "
            mesh.start(host, f"etcd-{way}", supervisor * (way == MESH) + typed)
    for way in WAYS:
        twins.whole(mesh, way)


def url(host, way, port):
    return f"http://127.0.0.1:{port}{host.name[1]}" if way == MESH else f"http://{host.address}:{port}"


def leader(mesh, way):
    said = mesh.front.run(f"{' '.join(ETCDCTL)} --endpoints $(cat etcd-{way}) endpoint status -w json")
    states = [it["Status"] for it in json.loads(re.search(r"^\[.*", said, re.M)[0])]
    ids = [it["header"]["member_id"] for it in states]
    assert len({it.get("leader") for it in states}) == 1 and states[0].get("leader") in ids
    return mesh.machine(scene.machines[ids.index(states[0]["leader"])])


def write(way, log):
    endpoints = Path(f"/root/etcd-{way}").read_text().strip()
    while log.goes_on(0.3):
        log.answered(log.run(*ETCDCTL, "--endpoints", endpoints, "put", "key", "value"), b"OK\n")


twins = Twins(scene, ("etcd",), PORTS, leader, write)
twins.declare()
