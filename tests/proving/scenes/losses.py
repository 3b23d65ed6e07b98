"""Servers, clocks and disks are lost, and the operator does what docs/operating/ says."""

import json
import time
from datetime import UTC, datetime

from tests.proving.scene import EVERY_SCENE, KEYS, LEAF_S, Scene
from tests.proving.scenes import rotations

scene = Scene("losses", always=True)
outage = scene.step(EVERY_SCENE, kept=True, until_whole=True)
BACKUP = "/var/backups/weft"
HOUR_S, DAY_S = 3600, 86400
AHEAD_S, BACK_S = (2 * HOUR_S, 4 * DAY_S, 200 * DAY_S, 366 * DAY_S), (-2 * HOUR_S, -4 * DAY_S, -366 * DAY_S)
WRONG_FOR_S = (6, 15)  # of a clock or a disk; the writer writes meanwhile
STALE = "no longer admits servers"


@scene.checks
def the_ca_signs(mesh):
    """Calls go on for a while after it has stopped."""
    leaf = json.loads(mesh.get(f"/v1/agent/connect/ca/leaf/probe-{time.monotonic_ns()}"))
    since, until = (datetime.fromisoformat(leaf[it]) for it in ("ValidAfter", "ValidBefore"))
    return [] if since <= datetime.now(UTC) < until else [f"a new certificate lasts from {since} to {until}"]


@scene.step()
def back_up(mesh):
    began = time.monotonic()
    mesh.weft(f"backup {BACKUP}")
    mesh.weft(f"backup verify {BACKUP}")
    mesh.backup = (began, dict(mesh.secrets), mesh.founding_file_admits)


@scene.step()
def replace_server(mesh):
    server = mesh.chance.choice(mesh.servers[1:])
    server.empty_disk(mesh.tree)
    if mesh.chance.random() < 0.5:
        server.move()
    rebuild(mesh, server, server_token(mesh))


@scene.step()
def replace_first_server(mesh):
    mesh.servers[0].empty_disk(mesh.tree)
    rebuild(mesh, mesh.servers[0], server_token(mesh))


@scene.step()
def replace_server_by_old_file(mesh):
    server = mesh.chance.choice(mesh.servers[1:])
    replace_by_old_file(mesh, server, "" if mesh.etcd else f'retry_join = ["{mesh.servers[0].address}"]\n')


@scene.step()
def replace_first_server_by_old_file(mesh):
    """Its settings and its file are those of the day on which it founded the cluster."""
    replace_by_old_file(mesh, mesh.servers[0], "")


def replace_by_old_file(mesh, server, settings):
    server.empty_disk(mesh.tree)
    if mesh.founding_file_admits:
        rebuild(mesh, server, mesh.founding_file, settings)
        return
    before = server.journal().count(STALE)
    mesh.install_server(server, mesh.founding_file, settings)
    server.run("systemctl enable --now --no-block weft-server")
    mesh.until(lambda: server.journal().count(STALE) > before, f"{server.name} says that its file {STALE}")
    server.write("/etc/weft/server/servers.join", server_token(mesh))
    mesh.restart_server(server)


def server_token(mesh):
    mesh.until(lambda: mesh.put("/v1/kv/has-a-leader", {}), "the cluster takes writes")
    return mesh.weft("join-token create --server")


def rebuild(mesh, server, join_file, settings=""):
    mesh.install_server(server, join_file, settings)
    server.run("systemctl enable --now weft-server")


def add_servers(mesh, running, new):
    mesh.until(lambda: mesh.put("/v1/kv/has-a-leader", {}, at=running), f"{running.name} takes writes")
    for server in new:
        rebuild(mesh, server, mesh.weft("join-token create --server", at=running))


@outage
def restore(mesh):
    restore_into_new_servers(mesh, moves=False)


@outage
def restore_elsewhere(mesh):
    restore_into_new_servers(mesh, moves=True)


def restore_into_new_servers(mesh, *, moves):
    if not mesh.backup:
        back_up(mesh)
    saved_at, secrets, mesh.founding_file_admits = mesh.backup
    for server in mesh.servers:
        server.empty_disk(mesh.tree)
        if moves:
            server.move()
    if mesh.etcd:
        mesh.etcd.empty_disk()
        mesh.etcd.power_on()
        mesh.start_etcd()
    undone = [name for name, it in secrets.items() if it != mesh.secrets[name]]
    for name in undone:
        rotations.pardon(mesh, name, secrets[name])
    mesh.share(secrets)

    first = mesh.servers[0]
    rebuild(mesh, first, mesh.front.run(f"cat {BACKUP}/backup.keys"))
    first.path("/root/backup.snap").write_bytes(mesh.front.path(f"{BACKUP}/backup.snap").read_bytes())
    said = first.run(f"weft snapshot restore backup.snap --token-file {KEYS}/management.token 2>&1")
    mesh.restores.append((saved_at, time.monotonic()))
    assert "revoked after" in said, f"the restore does not warn of revoked secrets: {said}"
    add_servers(mesh, first, mesh.servers[1:])
    if moves:
        for vm in mesh.vms:
            vm.run(f"weft join {first.address} --token-file agents.join")
    readmit(mesh)
    for name in undone:  # as the warning asks
        rotations.AGAIN[name](mesh)


@outage
def vm_off(mesh):
    mesh.back.power_off()
    time.sleep(LEAF_S + 2)
    mesh.back.power_on()
    readmit(mesh)


@outage
def servers_off(mesh):
    for server in mesh.servers:
        server.power_off()
    time.sleep(LEAF_S + 2)
    for server in mesh.servers:
        server.power_on()
    readmit(mesh)


def readmit(mesh):
    """An agent returns by itself, unless its certificate has ended and its join token is revoked."""
    for vm in mesh.vms:
        has_token = vm.run("cat /etc/weft/join-token").strip() == mesh.secrets["agents.join"]
        states = {"joined"} if has_token else {"joined", "expired"}
        if mesh.until(lambda vm=vm, states=states: standing(vm, states), f"{vm.name} returns") == "expired":
            server = mesh.servers[0]
            mesh.until(lambda at=server: mesh.put("/v1/kv/has-a-leader", {}, at=at), "a server leads")
            vm.write("node.join", mesh.weft(f"join-token create --node {vm.name}", at=server))
            vm.run(f"weft join {server.address} --token-file node.join")
    mesh.until(lambda: mesh.put("/v1/kv/has-a-leader", {}), "the operator reaches the cluster")


def standing(vm, states):
    said = json.loads(vm.run("curl -sSf --max-time 20 127.0.0.1:8500/v1/agent/membership"))
    assert said["State"] in states, f"{said['State']}: {said['Reason']}"
    return said["State"]


@scene.step()
def server_clock_ahead(mesh):
    wrong_clock(mesh, AHEAD_S)


@scene.step()
def server_clock_back(mesh):
    wrong_clock(mesh, BACK_S)


def wrong_clock(mesh, offsets_s):
    host, offset_s = mesh.any_server(), mesh.chance.choice(offsets_s)
    mesh.tell(f"{host.name} by {offset_s / HOUR_S:+g} h")
    host.set_clock(offset_s)
    time.sleep(mesh.chance.uniform(*WRONG_FOR_S))
    host.set_clock(0)


@scene.step()
def fill_disk(mesh):
    """The server still gives a snapshot, to a file on another disk."""
    server = mesh.any_server()
    server.fill_disk()
    time.sleep(mesh.chance.uniform(*WRONG_FOR_S))
    mesh.weft("snapshot save /run/full.snap && rm /run/full.snap", at=server)
    server.free_disk()
