"""A peered cluster of one machine exports a Redis, and a client calls it across."""

import json

from tests.proving.scene import DATACENTER, KEYS, Scene

scene = Scene("abroad", packages=("redis-server",), on_request=True)
PEER, PORT = "inland", 6380
EXPORT = f"""
Kind = "exported-services"
Name = "default"
Services = [{{ Name = "store", Consumers = [{{ Peer = "{DATACENTER}" }}] }}]
"""


@scene.starts
def start(mesh):
    far = mesh.add_host(PEER)
    far.write("/etc/weft/server.toml", f'bind = "{far.address}"\ndatacenter = "{PEER}"\ninit = true\n', 0o644)
    far.run("systemctl enable --now weft-server")
    mesh.until(
        lambda: far.run(f"cp {KEYS}/{{management,services}}.token . && echo done"), "the peer's tokens"
    )
    mesh.start(far, "store", f"redis-server --bind 127.0.0.1 --port {PORT} --save ''")
    far.run(f"weft enable store --port {PORT} --token-file services.token")
    peer(mesh, far)
    mesh.after_restore.append(lambda: mend(mesh, far))
    far.write("export.hcl", EXPORT)
    mesh.weft("config write export.hcl", at=far)
    mesh.weft(f"intention create traveller@{DATACENTER} store", at=far)
    mesh.front.run(f"weft enable traveller --upstream store@{PEER}={PORT} --token-file services.token")
    mesh.until(lambda: mesh.front.run(f"redis-cli -p {PORT} ping") == "PONG\n", "a call crosses")


def peer(mesh, far):
    mesh.front.write("peering.token", mesh.weft(f"peering invite {DATACENTER}", at=far))
    mesh.weft(f"peering accept peering.token --name {PEER}")


def mend(mesh, far):
    """The peer refuses a restored cluster if the stream has reconnected since the backup."""
    mesh.until(lambda: is_active(mesh) or is_refused(mesh), "the peer answers")
    if not is_active(mesh):
        peer(mesh, far)


def is_active(mesh):
    return json.loads(mesh.get(f"/v1/peering/{PEER}"))["State"] == "ACTIVE"


def is_refused(mesh):
    return "refused as a copy" in mesh.get(f"/v1/peering/{PEER}")


@scene.checks
def the_peering_is_active(mesh):
    return [] if is_active(mesh) else [f"the peering is not active: {mesh.get(f'/v1/peering/{PEER}')}"]


@scene.client(steady=True)
def call_across(log):
    while log.goes_on(1):
        log.answered(log.run("timeout", "20", "redis-cli", "-p", str(PORT), "ping"), b"PONG\n")
