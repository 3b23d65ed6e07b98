"""grpc-go beside a sidecar unit, and grpcio at a steady rate, with deadlines and with cancellations."""

import random

from tests.proving.client import TIMEOUT_S
from tests.proving.scene import Scene

scene = Scene("prices", 50052, by_name=True)
ADDRESS = f"127.0.0.1:{scene.port}"


@scene.starts
def start(mesh):
    mesh.enable(scene, f"grpc_go serve {ADDRESS}")


@scene.client(counted="call", steady=True, python="/usr/lib/weft/bin/python")  # Weft's libraries have grpcio
def prices_by_grpcio(log):
    import grpc
    from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
    from grpc_health.v1.health_pb2_grpc import HealthStub

    def call():
        has_deadline = random.random() < 0.5
        future = check.future(HealthCheckRequest(), timeout=TIMEOUT_S if has_deadline else None)
        try:
            log.answered(
                future.result(None if has_deadline else TIMEOUT_S).status, HealthCheckResponse.SERVING
            )
        finally:
            future.cancel()

    with grpc.insecure_channel(ADDRESS, [("grpc.max_reconnect_backoff_ms", 1000)]) as channel:
        check = HealthStub(channel).Check
        log.keep_pace(call)
