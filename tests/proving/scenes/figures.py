"""Faults that the service graph must count as the clients do. `make proving RUN=figures` takes them all."""

import time

from tests.proving.scene import CALLER, EVERY_SCENE, Scene, load

PACED = ("stock", "prices", "ratings")  # their clients go on calling while calls fail
POOLED = ("postgres", "redis", "websocket", "grpc")
scene = Scene("figures", needs=(*PACED, *POOLED), by_name=True)
FAULT_S = 8.0


@scene.step(*PACED, until_whole=True, compared=True)
def applications_hang(mesh):
    """Their ports stay open, so their checks pass."""
    mesh.signal(mesh.back, " ".join(PACED), "STOP")
    time.sleep(FAULT_S)
    mesh.signal(mesh.back, " ".join(PACED), "CONT")


@scene.step(*PACED, "redis", "websocket", "grpc", kept=True, until_whole=True, compared=True)
def applications_crash(mesh):
    """Calls are under way. One application runs under `weft run`, so its sidecar ends with it."""
    mesh.signal(mesh.back, " ".join(PACED), "STOP")
    time.sleep(1)
    mesh.signal(mesh.back, " ".join((*PACED, "redis", "websocket")), "KILL")
    mesh.back.run(f"kill -KILL {mesh.listener_pid(mesh.back, load('grpc').port)}")
    time.sleep(FAULT_S)
    mesh.until(lambda: all(map(mesh.is_passing, scene.needs)), "all applications are healthy")


@scene.step(*PACED, until_whole=True, compared=True)
def routes_have_typos(mesh):
    for name in PACED:
        route = {"Destination": {"Service": name[:-1]}}
        mesh.put("/v1/config", {"Kind": "service-router", "Name": name, "Routes": [route]})
    time.sleep(FAULT_S)
    for name in PACED:
        mesh.get(f"/v1/config/service-router/{name}", flags="--request DELETE")


@scene.step(*PACED, until_whole=True, compared=True)
def restart_applications(mesh):
    mesh.back.run(f"systemctl stop {' '.join(PACED)}")
    time.sleep(FAULT_S / 2)
    mesh.back.run(f"systemctl start {' '.join(PACED)}")


@scene.step(*PACED, until_whole=True, compared=True)
def restart_called_sidecars(mesh):
    mesh.back.run(f"systemctl restart {' '.join(f'weft-service@{it}' for it in PACED)}", timeout_s=120)


@scene.step(EVERY_SCENE, kept=True, until_whole=True, no_sidecar=True, compared=True)
def restart_calling_sidecar(mesh):
    mesh.has_restarted_services = True
    mesh.front.run(f"systemctl restart weft-service@{CALLER}", timeout_s=120)


@scene.step(compared=True)
def restart_followers(mesh):
    leader = mesh.leader()
    for server in mesh.servers:
        if server is not leader:
            mesh.restart_server(server)


@scene.step(compared=True)
def restart_leader(mesh):
    mesh.restart_server(mesh.leader())
    time.sleep(FAULT_S)
