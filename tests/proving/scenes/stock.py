"""nginx beside a sidecar unit, and curl with a timeout, at a steady rate."""

import random

from tests.proving.client import CURL, TIMEOUT_S
from tests.proving.scene import Scene

scene = Scene("stock", 8081, packages=("nginx-light", "curl"), by_name=True)
CONFIGURATION = """
daemon off;
master_process off;  # so that one signal stops all of it
pid /run/stock.pid;
error_log stderr;
events {}
http {
  access_log off;
  server {
    listen 127.0.0.1:%d;
    return 200 $uri;
  }
}
"""


@scene.starts
def start(mesh):
    mesh.back.write("/etc/nginx/stock.conf", CONFIGURATION % scene.port)
    mesh.enable(scene, "nginx -c /etc/nginx/stock.conf")


@scene.client(steady=True)
def stock_by_curl(log):
    def call():
        path = f"/items/{random.getrandbits(32)}"
        got = log.run(*CURL, "--max-time", str(TIMEOUT_S), f"http://127.0.0.1:{scene.port}{path}")
        log.answered(got, path.encode())

    log.keep_pace(call)
