"""Two Vault servers keep their data and their lock in Weft, as docs/guides/vault.md says."""

import json
import random
import socket
import urllib.error
import urllib.request
from pathlib import Path

from tests.proving.scene import Scene
from tests.proving.scenes.holders import Contest

scene = Scene("vault", programs=("vault",), machines=("vault1", "vault2"), needs=("holders",), by_name=True)
VAULT = "VAULT_ADDR=http://127.0.0.1:8200 vault"
OUTPUT = "/run/vault.log"
ACTIVE = "active.vault.service.consul"


@scene.starts
def start(mesh):
    from tests.support.manual import guides

    token = mesh.token("vault", guides.file("vault", "vault-policy.hcl"))
    settings = guides.file("vault", "/etc/vault.hcl").replace("SECRET", token)
    hosts = [mesh.machine(it) for it in scene.machines]
    for host in hosts:
        host.write("/etc/vault.hcl", settings.replace("10.0.0.16", host.address) + "disable_mlock = true\n")
        mesh.start(host, "vault", f"vault server -config /etc/vault.hcl 2>&1 | tee -a {OUTPUT}")
    first = hosts[0]
    mesh.until(lambda: first.run("curl -sSf 127.0.0.1:8200/v1/sys/init"), "Vault answers")
    keys = json.loads(first.run(f"{VAULT} operator init -key-shares 1 -key-threshold 1 -format json"))
    mesh.front.write("vault.token", keys["root_token"])
    for host in hosts:
        host.write("unseal.key", keys["unseal_keys_b64"][0])
        unseal(mesh, host)
    enable = f"VAULT_TOKEN={keys['root_token']} {VAULT} secrets enable -path secret kv"
    mesh.until(lambda: first.run(enable), "Vault is active")
    mesh.until(lambda: not dns_names_both(mesh), "DNS names the active and the standby Vault")
    mesh.contests.append(contest)


def unseal(mesh, host):
    mesh.until(lambda: host.run(f"{VAULT} operator unseal $(cat unseal.key)"), f"{host.name} is unsealed")


contest = Contest(scene, booted=unseal)


@scene.checks
def dns_names_both(mesh):
    named = [mesh.resolve(it) for it in (ACTIVE, "standby.vault.service.consul")]
    addresses = [[mesh.machine(it).address] for it in scene.machines]
    holders = [it.address for it in contest.holders(mesh)] or named[0]
    is_right = sorted(named) == sorted(addresses) and named[0] == holders
    return [] if is_right else [f"DNS names {named} as the active and the standby Vault"]


def call(host, path, body=None, token=""):
    request = urllib.request.Request(f"http://{host}:8200/v1/{path}", body, {"X-Vault-Token": token})
    with urllib.request.urlopen(request, timeout=20) as answer:
        return json.loads(answer.read() or "null")


@scene.witness
def vault_is_active(log):
    """An active Vault answers this from memory. While it steps down, it answers nothing."""
    while log.goes_on(0.2):
        try:
            is_active = call("127.0.0.1", "sys/leader")["is_self"]
        except OSError:
            is_active = False
        if is_active:
            log.holds(Path(OUTPUT).read_text().count("acquired lock, enabling active operation"))
        else:
            log.waits()


@scene.client(steady=True)
def vault_secrets(log):
    """Storage without a leader may refuse a write. DNS may have no answer meanwhile, but no wrong one."""
    token = Path("vault.token").read_text()
    while log.goes_on(1):
        secret = {"value": f"{random.getrandbits(128):x}"}
        try:
            active = socket.gethostbyname(ACTIVE)
            call(active, "secret/shop", json.dumps(secret).encode(), token)
            log.answered(call(active, "secret/shop", token=token)["data"], secret)
        except (socket.gaierror, urllib.error.HTTPError) as error:
            if error.errno != socket.EAI_AGAIN and getattr(error, "code", 0) != 500:
                raise
            log.write("miss", str(error))
