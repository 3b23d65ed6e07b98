"""The settings of a server on a booted machine, and commands that run there."""

from tests.support.machines.nspawn_container import Booted

SERVER_TOML = 'init = true\nnode_name = "s1"\nhttp_port = 9500\ndns_port = 0\n'
KEYS = "/var/lib/weft-server/keys"
OTHER_NAME_SERVER = """
import socket
with socket.socket(type=socket.SOCK_DGRAM) as server:
    server.bind(("127.0.0.1", 5300))
    while True:
        query, client = server.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        found = b"example" in question
        head = query[:2] + bytes.fromhex("8180 0001 0001 0000 0000" if found else "8183 0001 0000 0000 0000")
        answer = bytes.fromhex("c00c 0001 0001 00000000 0004 c0000207") if found else b""
        server.sendto(head + question + answer, client)
"""


def weft(machine: Booted, typed: str) -> str:
    return machine.run("sh", "-c", f"/opt/weft/bin/weft {typed}")


def operator(machine: Booted, typed: str) -> str:
    return weft(machine, f"{typed} --http-addr 127.0.0.1:9500 --token-file {KEYS}/management.token")


def join(machine: Booted, *services: str) -> str:
    """Starts the agent vm1, which may run `services`."""
    flags = " ".join(f"--service {name}" for name in services)
    machine.write("/root/vm1.join", operator(machine, f"join-token create --node vm1 {flags}"), "0600")
    return weft(machine, "join 127.0.0.1 --token-file /root/vm1.join --node-name vm1")
