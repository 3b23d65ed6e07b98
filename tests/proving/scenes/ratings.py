"""grpc-go beside a sidecar unit, and grpc-go with deadlines, at a steady rate."""

import os
import threading
from subprocess import PIPE, Popen

from tests.proving.client import TIMEOUT_S
from tests.proving.scene import Scene

scene = Scene("ratings", 50053, by_name=True)
ADDRESS = f"127.0.0.1:{scene.port}"


@scene.starts
def start(mesh):
    mesh.enable(scene, f"grpc_go serve {ADDRESS}")


@scene.client(counted="call", steady=True)
def ratings_by_grpc_go(log):
    reading = threading.Lock()

    def call():
        """It logs the call that ends next, which may be another thread's."""
        os.write(program.stdin.fileno(), f"{TIMEOUT_S}s\n".encode())
        with reading:
            status, _, error = program.stdout.readline().partition(" ")
        if status != "SERVING":
            raise ConnectionError(error)
        log.write("call")

    with Popen(["grpc_go", "hurry", ADDRESS], stdin=PIPE, stdout=PIPE, text=True) as program:
        log.keep_pace(call)
