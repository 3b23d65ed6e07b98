"""The real Nomad at an agent, set up as its guide says. The proving ground's scene adds Connect."""

import json

import pytest

from tests.proving.scenes import nomad
from tests.support.machines.hosts import lan
from tests.support.plugins import external_programs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.system, pytest.mark.peer("nomad", "curl")]
KEYS = "/var/lib/weft/keys"


def test_nomad_joins_through_the_catalog_and_runs_a_job(tmp_path):
    def weft(typed):
        return server.run(f"WEFT_HTTP_TOKEN_FILE={KEYS}/management.token weft {typed}")

    def get(path):
        header = f"X-Consul-Token: $(cat {KEYS}/management.token)"
        return json.loads(server.run(f'curl -sS --header "{header}" 127.0.0.1:8500/v1/{path}'))

    def until(condition, what):
        try:
            return eventually(condition, what)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{server.said()[-3000:]}\n{worker.said()[-6000:]}") from None

    program = external_programs.require("nomad")
    with lan(tmp_path) as network:
        server, worker = network.host("s1"), network.host("worker")
        server.start(f"weft server --init --data-dir /var/lib/weft --bind {server.address}")
        until(server.path(f"{KEYS}/agents.join").exists, "the server writes its keys")
        worker.write("agents.join", server.run(f"cat {KEYS}/agents.join"))
        worker.start(f"weft agent --data-dir agent --server {server.address} --join-token-file agents.join")
        for host, role in ((server, "server"), (worker, "client")):
            server.write("rules.hcl", nomad.guide(f"nomad-{role}.hcl"))
            weft(f"consul acl policy create -name {role} -rules @rules.hcl")
            token = json.loads(weft(f"consul acl token create -policy-name {role} -format json"))
            nomad.configure(host, role, token["SecretID"])
            until(lambda: get("health/node/worker"), "the agent has joined")
            host.run(f"ln -sf {program} /usr/local/bin/nomad")
            host.start(nomad.AGENT)
        weft("kv put site/greeting hello")
        until(lambda: len(get("health/service/nomad?passing")) == 3, "the checks of Nomad's server pass")
        nomad.submit(server, nomad.example("site.nomad"))
        site = until(lambda: get("health/service/site?passing"), "the job's checks pass")[0]
        assert sorted(it["Type"] for it in site["Checks"] if it["ServiceID"]) == ["http", "tcp", "ttl"]
        page = f"curl -sS {worker.address}:{site['Service']['Port']}"
        until(lambda: server.run(page).split() == ["hello", "worker"], "the template has key and service")
        attributes = json.loads(worker.run("nomad node status -self -json"))["Attributes"]
        assert (attributes["consul.connect"], attributes["consul.grpc"]) == ("true", "15010")
        server.run("nomad job stop -detach site")
        until(lambda: not get("catalog/service/site"), "the instances are deregistered")
