"""A client writes new keys to the registry, through its agent. The judge looks for each acknowledged one."""

import json
import subprocess
import time

from tests.proving.scene import Scene

scene = Scene("ledger", packages=("curl",), always=True)
RULES = 'key_prefix "ledger/" { policy = "write" }'
PUT = ("curl", "--silent", "--max-time", "10", "--header", "@ledger.header", "--request", "PUT")


@scene.starts
def start(mesh):
    mesh.put("/v1/acl/policy", {"Name": "ledger", "Rules": RULES})
    token = json.loads(mesh.put("/v1/acl/token", {"Policies": [{"Name": "ledger"}]}))
    mesh.front.write("ledger.header", f"X-Consul-Token: {token['SecretID']}")


@scene.client(steady=True)
def writer(log):
    """A key is the time at which it was sent. A cluster without a leader may refuse it."""
    while log.goes_on(0.5):
        key = f"{time.monotonic():.3f}"
        done = subprocess.run([*PUT, f"127.0.0.1:8500/v1/kv/ledger/{key}"], capture_output=True, text=True)
        if done.stdout.strip() == "true":
            log.write("call", key)
        else:
            log.write("miss", done.stdout)
