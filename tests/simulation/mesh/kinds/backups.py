"""Backups, restores, and the rotation of secrets: docs/operating/backup-and-recovery.md and cluster.md."""

import random
from typing import NamedTuple

from tests.support.refusals import id_in

from ...system.kernel import KERNEL
from .. import procedures
from ..access import is_stored
from ..hosts import TOKEN_FILE, Unit
from ..procedures import Procedure, until
from ..promises import Edge
from ..steps import operation
from ..world import World
from .credentials import renew_credential

FOLDER = "/var/tmp/backup"
SNAPSHOT = f"{FOLDER}/backup.snap"
RESTORE = "weft snapshot restore restored.snap"


class Backup(NamedTuple):
    snapshot: bytes
    is_allowed: dict[Edge, bool | None]
    root_rotations: int
    agents: list[Unit]
    began: float


def _back_up(world: World, draw: random.Random) -> None:
    host = world.cluster.shell(draw)
    began = KERNEL.now
    host.file(FOLDER).mkdir(exist_ok=True)
    done = host.run(draw.choice((f"weft backup {FOLDER}", f"weft snapshot save {SNAPSHOT}")))
    if not done.exit_code and not done.errors:  # a backup without a leader warns that it may lack writes
        is_allowed = {edge: it for edge, it in world.promises.is_allowed.items() if edge[0] is world.cluster}
        rotations, agents = world.notes.get("root rotations", 0), list(world.cluster.agents)
        backup = Backup(host.file(SNAPSHOT).read_bytes(), is_allowed, rotations, agents, began)
        world.notes.setdefault("backups", []).append(backup)


def _restore(world: World, draw: random.Random, backup: Backup) -> None:
    cluster, promises = world.cluster, world.promises
    host = cluster.shell(draw)
    before = {edge: promises.is_allowed[edge] for edge in backup.is_allowed}
    changed = {edge: it for edge, it in backup.is_allowed.items() if it is not before[edge]}
    for edge, is_allowed in changed.items():
        promises.before_access_changes(edge, may_allow=is_allowed is not False)
        promises.disturb(edge)
    if backup.root_rotations != world.notes.get("root rotations", 0):  # nothing is kept
        world.is_calm = False
        promises.strike(*cluster.instances)
        renew_credential(world)
    for agent in cluster.agents:
        if agent not in backup.agents:  # the snapshot may lack its join token
            world.is_calm = False
            promises.strike(*cluster.instances_on(agent.host))
            cluster.rights.doubt_list(agent.host)
            agent.host.write("/etc/weft/agents.join", cluster.keys["agents.join"])
    cluster.rights.before_restore(backup.began)
    world.counters[cluster].before_going_back()
    for forget in world.before_restore:
        forget()
    host.write("restored.snap", backup.snapshot)
    done = host.run(RESTORE)
    reopened = [edge for edge, is_allowed in changed.items() if is_allowed and before[edge] is False]
    world.check(not (is_stored(done) and reopened), "access", "a restore undid a deny unasked")
    if accept := id_in(done.errors):
        done = host.run(f"{RESTORE} --accept {accept}")
    if is_stored(done):
        promises.is_allowed |= {edge: it for edge, it in changed.items() if before[edge] is not None}


@operation(weight=0.7)
def back_up_or_restore(world: World, draw: random.Random) -> None:
    if not (backups := world.notes.get("backups")) or draw.random() < 0.3:
        _back_up(world, draw)
    else:
        procedures.finish(world)
        _restore(world, draw, draw.choice(backups))


def rotate_management_token(world: World, draw: random.Random) -> Procedure:
    cluster = world.cluster
    host = cluster.shell(draw)
    command = f"weft operator rotate-management-token --out {TOKEN_FILE}"
    yield from until(lambda: host.boot and not host.run(command).exit_code, f"`{command}` succeeds")
    answer = cluster.ask(cluster.shell(draw), "PUT", "/v1/kv/with-the-old-token", 1, is_told=False)
    world.check(answer.status != 200, "access", "the old management token still writes")
    cluster.keys["management.token"] = host.file(TOKEN_FILE).read_bytes()
    for unit in cluster.nodes:
        unit.host.write(TOKEN_FILE, cluster.keys["management.token"])


@operation()
def rotate_secret(world: World, draw: random.Random) -> None:
    """None of the three costs a call."""
    procedures.finish(world)
    match draw.choice(("management token", "operator key", "root")):
        case "management token":
            procedures.carry_out(world, rotate_management_token(world, draw))
        case "operator key":
            world.cluster.run(draw, "weft operator rotate-key")
        case "root":
            world.notes["root rotations"] = world.notes.get("root rotations", 0) + 1
            world.cluster.run(draw, "weft ca rotate")
