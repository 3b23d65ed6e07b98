"""Redis with two replicas and three Sentinels. They advertise their names in DNS, behind transparent
proxies."""

import os
import pwd
from pathlib import Path

from tests.proving.scene import Scene
from tests.proving.twins import DIRECT, MESH, WAYS, Twins

PACKAGES = ("redis-server", "python3-redis")
scene = Scene("sentinel", packages=PACKAGES, machines=("r1", "r2", "r3"), by_name=True)
PORTS = {MESH: 6400, DIRECT: 6500}  # Sentinel has the next one
USERS = {"cache": "redis", "sentinel": "daemon", "visitor": "nobody"}
CACHE = "replica-announce-ip {own}\nrepl-diskless-sync-delay 0\n"
SENTINEL = """
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel announce-ip {own}
sentinel monitor main {first} {port} 2
sentinel down-after-milliseconds main 3000
sentinel failover-timeout main 4000
"""


@scene.starts
def start(mesh):
    hosts = list(map(mesh.machine, scene.machines))
    for service in twins.programs:
        mesh.put(
            "/v1/config",
            {"Kind": "service-defaults", "Name": service, "TransparentProxy": {"DialedDirectly": True}},
        )
        sources = [{"Name": it, "Action": "allow"} for it in USERS]
        mesh.put("/v1/config", {"Kind": "service-intentions", "Name": service, "Sources": sources})
    for host in *hosts, mesh.front:
        host.run("systemctl start systemd-resolved && weft redirect names --dns-token-file team.token")
        host.write("/etc/resolv.conf", "nameserver 127.0.0.53\n", 0o644)
    mesh.start(mesh.front, "visitor", f"{supervisor('visitor')} -- sleep infinity")
    for way in WAYS:
        mesh.front.write(f"/etc/sentinels-{way}", " ".join(name(it, "sentinel", way) for it in hosts), 0o644)
        for service in twins.programs:
            for host in hosts:
                start_member(mesh, host, service, way, name(hosts[0], "cache", way))
    for way in WAYS:
        twins.whole(mesh, way)


def start_member(mesh, host, service, way, first):
    is_sentinel, own, folder = service == "sentinel", name(host, service, way), f"/srv/{service}-{way}"
    port = PORTS[way] + is_sentinel
    settings = (SENTINEL if is_sentinel else CACHE).format(own=own, first=first, port=PORTS[way])
    if not is_sentinel and own != first:
        settings += f"replicaof {first} {port}\n"
    bind = "127.0.0.1" if way == MESH else "0.0.0.0\nprotected-mode no"
    host.write(f"{folder}/redis.conf", f"port {port}\ndir {folder}\nbind {bind}\n{settings}")
    host.run(f"chown -R {USERS[service]} {folder}")
    wrapper = f"{supervisor(service)} --id {service}-{host.name} --port {port} -- " * (way == MESH)
    mesh.start(
        host,
        f"{service}-{way}",
        f"{wrapper}env -C / redis-server {folder}/redis.conf" + " --sentinel" * is_sentinel,
    )


def supervisor(service):
    redirect = f"--redirect --redirect-port {15001 + list(USERS).index(service)} --user {USERS[service]}"
    return f"weft run --service {service} {redirect} --token-file team.token"


def name(host, service, way):
    return f"{service}-{host.name}.{service}.instance.consul" if way == MESH else host.address


def leader(mesh, way):
    hosts, port = list(map(mesh.machine, scene.machines)), PORTS[way]
    primaries = [
        it for it in hosts if it.run(f"redis-cli -p {port} info replication").count("state=online") == 2
    ]
    assert len(primaries) == 1
    for it in hosts:
        wanted = f"status=ok,address={name(primaries[0], 'cache', way)}:{port},slaves=2,sentinels=3"
        assert wanted in (said := it.run(f"redis-cli -p {port + 1} info sentinel")), said
    return primaries[0]


def write(way, log):
    from redis.sentinel import Sentinel

    os.seteuid(pwd.getpwnam(USERS["visitor"]).pw_uid)
    sentinels = [(it, PORTS[way] + 1) for it in Path(f"/etc/sentinels-{way}").read_text().split()]
    primary = Sentinel(sentinels, socket_timeout=2).master_for("main")
    while log.goes_on(0.3):
        log.answered(primary.set("key", "value"), True)


twins = Twins(scene, ("cache", "sentinel"), PORTS, leader, write)
twins.declare()
