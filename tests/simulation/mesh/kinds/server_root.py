"""The rotation of the servers' root: docs/operating/cluster.md."""

import random
import re

from tests.support.refusals import id_in

from .. import procedures
from ..cluster import SERVER_DATA
from ..procedures import Procedure, succeed, until
from ..steps import operation
from ..world import World

RETIRE = "weft operator retire-server-root"


def _is_given_up(world: World, finding: str) -> bool:
    """The operator has no use for old tokens and scrapped machines. He waits for all that may return."""
    if finding.startswith(("the join token", "the peering token")):
        return True
    machine = re.match(r"the (?:server |machine |proxy of \w+/)([\w.-]+)", finding)
    hosts = [unit.host for unit in world.cluster.nodes]
    return bool(machine) and not any(machine[1] in (host.name, host.ip) for host in hosts)


def _rotate(world: World, draw: random.Random) -> Procedure:
    cluster = world.cluster

    def is_retired() -> bool:
        done = cluster.run(draw, RETIRE)
        findings = done.errors.partition("written: ")[2].split("; ")
        if (accept := id_in(done.errors)) and all(_is_given_up(world, it) for it in findings):
            done = cluster.run(draw, f"{RETIRE} --accept {accept}")
        return not done.exit_code

    yield from succeed(world, draw, "weft operator rotate-server-root")
    yield from until(is_retired, f"`{RETIRE}` succeeds")
    world.notes["retired roots"] = world.notes.get("retired roots", 0) + 1
    yield from until(lambda: _copy_keys(world), "the servers have their new files")


def _copy_keys(world: World) -> bool:
    cluster = world.cluster
    folders = [unit.host.file(f"{SERVER_DATA}/keys") for unit in cluster.servers]
    roots = {(folder / "ca.pem").read_bytes() for folder in folders}
    if len(roots) > 1 or (root := roots.pop()).count(b"BEGIN") > 1:
        return False
    world.check(root != cluster.keys["ca.pem"], "access", "the servers still have their old root")
    token = (folders[0] / "agents.join").read_bytes()
    if token.count(b".") > 3 or token == cluster.keys["agents.join"]:
        return False
    cluster.keys |= {"ca.pem": root, "agents.join": token}
    for agent in cluster.agents:
        if agent.host.file("/etc/weft/agents.join").read_bytes().split(b".")[1] == token.split(b".")[1]:
            agent.host.write("/etc/weft/agents.join", token)
    return True


@operation(weight=0.7)
def rotate_server_root(world: World, draw: random.Random) -> None:
    """It costs no call."""
    procedures.begin(world, draw, _rotate(world, draw))
