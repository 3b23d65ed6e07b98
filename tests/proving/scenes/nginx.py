"""nginx under `weft run`, called by curl: ranges of a file, and a download that pauses. SIGHUP reloads it."""

import hashlib
import random

from tests.proving.client import CURL
from tests.proving.scene import Scene

scene = Scene("nginx", 8080, packages=("nginx-light", "curl"))
URL = f"http://127.0.0.1:{scene.port}"
LARGE_BYTES, SMALL_BYTES = 64 << 20, 1 << 20  # the large file is more than all buffers on the way hold
CONFIGURATION = """
daemon off;
error_log stderr;
events {}
http {
  access_log off;
  send_timeout 1h;  # or nginx itself ends the paused download
  server {
    listen 127.0.0.1:%d;
    root /srv/www;
    location /edition { return 200 "%s"; }
  }
}
"""


def content(size):
    return random.Random(size).randbytes(size)


@scene.starts
def start(mesh):
    mesh.back.run("install -d /srv/www")
    mesh.back.path("/srv/www/large").write_bytes(content(LARGE_BYTES))
    mesh.back.path("/srv/www/small").write_bytes(content(SMALL_BYTES))
    mesh.back.run("chmod -R a+rX /srv/www")
    mesh.back.write("/etc/nginx/nginx.conf", CONFIGURATION % (scene.port, "first"))
    mesh.run(scene, "nginx")


@scene.step(compared=True)
def reload_nginx(mesh):
    edition = f"{mesh.chance.getrandbits(64):x}"
    mesh.back.write("/etc/nginx/nginx.conf", CONFIGURATION % (scene.port, edition))
    with mesh.without_restart(scene):
        mesh.signal(mesh.back, scene.name, "HUP")
        mesh.until(lambda: mesh.back.run(f"curl -sS {URL}/edition") == edition, "nginx reloads")


@scene.client()
def nginx_ranges(log):
    whole = content(SMALL_BYTES)
    while log.goes_on(random.uniform(0, 1)):
        first, last = sorted(random.sample(range(SMALL_BYTES), 2))
        got = log.run(*CURL, "--range", f"{first}-{last}", f"{URL}/small?visit={random.getrandbits(32)}")
        log.answered(got, whole[first : last + 1])


@scene.client(pauses=True)
def nginx_download(log):
    right = hashlib.sha256(content(LARGE_BYTES)).hexdigest()
    log.answered(log.run_into_slow_pipe(*CURL, f"{URL}/large"), right)
