"""Procedures of the manual, and faults of servers, agents and the network."""

import json
import time

from tests.proving.scene import EVERY_SCENE, Scene

scene = Scene("cluster", always=True)


@scene.step()
def rotate_root(mesh):
    def is_settled():
        return len(json.loads(mesh.get("/v1/connect/ca/roots"))["Roots"]) == 1

    mesh.until(is_settled, "the CA removes the root of the last rotation", 240)
    mesh.weft("ca rotate")


@scene.step()
def transfer_leader(mesh):
    before = mesh.leader()
    mesh.weft("operator raft transfer-leader")
    mesh.until(lambda: mesh.leader() is not before, "another server leads")


@scene.step()
def save_snapshot(mesh):
    mesh.weft("snapshot save backup.snap")
    mesh.weft("snapshot inspect backup.snap && rm backup.snap")


@scene.step()
def restart_server(mesh):
    mesh.any_server().run("systemctl restart weft-server")


@scene.step()
def kill_leader(mesh):
    mesh.kill(mesh.leader(), "weft-server")


@scene.step()
def pause_server(mesh):
    server = mesh.any_server()
    mesh.signal(server, "weft-server", "STOP")
    time.sleep(mesh.chance.uniform(2, 12))  # the watchdog bites after 15 to 30 s
    mesh.signal(server, "weft-server", "CONT")


@scene.step()
def cut_server(mesh):
    server = mesh.any_server()
    server.cut()
    mesh.doctor_names(server.name)
    time.sleep(mesh.chance.uniform(0, 30))
    server.heal()


@scene.step()
def power_off_server(mesh):
    server = mesh.any_server()
    server.power_off()
    mesh.doctor_names(server.name)
    server.power_on()


@scene.step()
def restart_agent(mesh):
    mesh.chance.choice([mesh.back, mesh.front]).run("systemctl restart weft-agent")


@scene.step(EVERY_SCENE, for_s=15)
def kill_agent(mesh):
    """After 4 s its node is critical. Sidecars go on calling it, but DNS and other data planes do not."""
    mesh.kill(mesh.back, "weft-agent")


@scene.step()
def delay_link(mesh):
    with mesh.chance.choice(mesh.hosts).delayed(0.025):
        time.sleep(20)


@scene.step(EVERY_SCENE, for_s=30, kept=True)
def cut_applications(mesh):
    """Briefly: an agent whose certificate ends meanwhile must join again."""
    mesh.back.cut()
    mesh.doctor_names(mesh.back.name)
    mesh.back.heal()
