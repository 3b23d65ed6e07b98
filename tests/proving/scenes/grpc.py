"""grpc-go under `weft run`: calls with deadlines, and a watch. grpc_go/ has the program."""

import random
from subprocess import PIPE, STDOUT, Popen

from tests.proving.scene import Scene

scene = Scene("grpc", 50051)
ADDRESS = f"127.0.0.1:{scene.port}"


@scene.starts
def start(mesh):
    mesh.run(scene, f"grpc_go serve {ADDRESS}")


@scene.client(keeps=True, counted="call")
def grpc_deadlines(log):
    drive(log, "check", rest_s=0.5)


@scene.client(keeps=True)
def grpc_watch(log):
    drive(log, "watch", rest_s=0)


def drive(log, mode, rest_s):
    with Popen(["grpc_go", mode, ADDRESS], stdin=PIPE, stdout=PIPE, stderr=STDOUT, text=True) as program:
        for line in program.stdout:
            if line == "connected\n":
                log.connected()
            elif line in ("ok\n", "wrong\n"):
                log.answered(line, "ok\n")
                if not log.goes_on(random.uniform(0, rest_s)):
                    return
                print(file=program.stdin, flush=True)
            else:
                raise ConnectionError(line)
    raise ConnectionError(f"exit code {program.returncode}")
