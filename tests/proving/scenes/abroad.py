"""A peered cluster of one machine exports a Redis, and a client calls it across."""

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
    mesh.front.write("peering.token", mesh.weft(f"peering invite {DATACENTER}", at=far))
    mesh.weft(f"peering accept peering.token --name {PEER}")
    far.write("export.hcl", EXPORT)
    mesh.weft("config write export.hcl", at=far)
    mesh.weft(f"intention create traveller@{DATACENTER} store", at=far)
    mesh.front.run(f"weft enable traveller --upstream store@{PEER}={PORT} --token-file services.token")
    mesh.until(lambda: mesh.front.run(f"redis-cli -p {PORT} ping") == "PONG\n", "a call crosses")


@scene.client(steady=True)
def call_across(log):
    while log.goes_on(1):
        log.answered(log.run("timeout", "20", "redis-cli", "-p", str(PORT), "ping"), b"PONG\n")
