"""A denied caller, a deleted token and a revoked certificate try all the time. Each of them got in before."""

import json
import subprocess
from pathlib import Path

from tests.proving.scene import Scene

scene = Scene("intruders", port=8200, packages=("curl",), always=True)
AGENT = "http://127.0.0.1:8500"
STATUS = "curl --silent --max-time 5 --output /dev/null --write-out '%{http_code}'"
HUNG_UP = (16, 18, 35, 52, 55, 56, 92)  # curl's exit codes for a connection or stream that the peer ends
AS_STRANGER = f"{STATUS} 127.0.0.1:{scene.port}"


@scene.starts
def start(mesh):
    mesh.back.run("mkdir /srv/vault")
    mesh.enable(scene, f"python3 -m http.server --bind 127.0.0.1 --directory /srv/vault {scene.port}")
    mesh.weft(f"intention create thief {scene.name}")
    mesh.weft(f"intention create stranger {scene.name}")
    mesh.front.run(f"weft enable stranger --upstream {scene.name}={scene.port} --token-file team.token")
    mesh.until(lambda: mesh.front.run(AS_STRANGER) == "200", "an allowed caller gets in")
    mesh.weft(f"intention delete stranger {scene.name}")
    mesh.until(lambda: mesh.front.run(AS_STRANGER, check=False) != "200", "the caller is denied")
    leak_token(mesh)


@scene.step()
def leak_token(mesh):
    """docs/operating/leaked-secret.md. The clients get the loot once Weft refuses it."""
    front = mesh.front
    token = json.loads(mesh.weft("acl token create --service-identity thief --format json"))
    front.write("new/header", f"X-Consul-Token: {token['SecretID']}")
    leaf = json.loads(front.run(f"curl -sSf -H @new/header {AGENT}/v1/agent/connect/ca/leaf/thief"))
    front.write("new/leaf.pem", leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    (sidecar,) = mesh.until(lambda: json.loads(mesh.get(f"/v1/health/connect/{scene.name}")), "a target")
    front.write("new/target", f"https://{mesh.back.address}:{sidecar['Service']['Port']}")
    tries = [with_certificate("new"), *(with_token("new", it) for it in apis(front.run("cat servers")))]
    mesh.until(lambda: all(front.run(it) == "200" for it in tries), "the thief gets in")
    mesh.weft(f"acl token delete --revoke-credentials {token['AccessorID']}")
    mesh.until(lambda: all(front.run(it, check=False) != "200" for it in tries), "the thief is out", 20)
    front.run("mkdir -p loot && mv new/* loot")


def apis(servers):
    return [*(f"https://{it}:8501" for it in servers.split()), AGENT]


def with_token(folder, api):
    return f"{STATUS} --cacert ca.pem -H @{folder}/header {api}/v1/acl/token/self"


def with_certificate(folder):
    return f"{STATUS} --http2 --insecure --cert {folder}/leaf.pem $(cat {folder}/target)"


def attempt(log, typed):
    done = subprocess.run(typed, shell=True, capture_output=True, text=True)
    if done.stdout == "200":
        log.write("call", typed)
    elif done.stdout == "403" or done.returncode in HUNG_UP:
        log.write("refusal")
    else:
        log.write("miss", f"{done.stdout}, exit code {done.returncode}")


@scene.client(barred=True, source="stranger")
def denied_caller(log):
    while log.goes_on(1):
        attempt(log, AS_STRANGER)


@scene.client(barred=True, source="")
def deleted_token(log):
    for api in apis(Path("servers").read_text()):
        if log.goes_on(0.5):
            attempt(log, with_token("loot", api))


@scene.client(barred=True, source="")
def revoked_certificate(log):
    while log.goes_on(1):
        attempt(log, with_certificate("loot"))
