"""gunicorn under `weft run`: POSTs around the end of its keep-alive of 2 s. SIGUSR1 reopens its logs."""

import random

from tests.proving.client import CURL
from tests.proving.scene import CODE, Scene

scene = Scene("gunicorn", 8001, packages=("gunicorn", "curl"))
ACCESS_LOG = "/var/log/gunicorn-access.log"


def application(environ, start_response):
    body = environ["wsgi.input"].read()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


@scene.starts
def start(mesh):
    flags = f"--bind 127.0.0.1:{scene.port} --threads 4 --access-logfile {ACCESS_LOG} --pythonpath {CODE}"
    mesh.run(scene, f"gunicorn {flags} {__name__}:application")


@scene.step()
def rotate_gunicorn_log(mesh):
    """As logrotate does it."""
    mesh.back.run(f"mv {ACCESS_LOG} {ACCESS_LOG}.1")
    with mesh.without_restart(scene):
        mesh.signal(mesh.back, scene.name, "USR1")
        mesh.until(lambda: mesh.back.run(f"grep POST {ACCESS_LOG}"), "gunicorn writes a new log")


@scene.client()
def gunicorn_posts(log):
    while log.goes_on(random.choice([0.1, random.uniform(1.95, 2.05), random.uniform(2, 3)])):
        sent = random.randbytes(random.randrange(1, 100_000))
        url = f"http://127.0.0.1:{scene.port}/orders/{random.getrandbits(32)}"
        log.answered(log.run(*CURL, "--data-binary", "@-", url, stdin=sent), sent)
