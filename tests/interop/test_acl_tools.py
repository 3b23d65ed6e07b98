"""OpenTofu's Consul provider and Ansible's Consul modules, through an agent."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.identity.tokens import public_pem
from tests.support.plugins import own_network
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.sources import PROJECT

pytestmark = pytest.mark.long
FILES = Path(__file__).with_name("acl_tools")
WITHOUT_IMPORT = "consul_acl_auth_method", "consul_acl_binding_rule", "consul_keys"  # in the provider


@pytest.fixture
def agent(tmp_path):
    with running_servers(tmp_path, 1) as cluster, running_agents(cluster, 1) as (running,):
        yield running


def installed(*packages):
    with own_network.outside():
        return Path(subprocess.check_output([PROJECT / ".ci/install-tools", *packages], text=True).strip())


def output(folder, *command, **variables):
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "LC_ALL": "C.UTF-8", **variables}
    done = subprocess.run(
        command, cwd=folder, env=environment, input="", capture_output=True, text=True, timeout=300
    )
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr
    return done.stdout


def test_opentofu_applies_updates_imports_and_destroys(agent, tmp_path):
    programs = installed("opentofu=1.11", "terraform-provider-consul=2.23")
    shutil.copy(FILES / "main.tf", tmp_path)
    variables = {
        "CONSUL_HTTP_ADDR": agent.told["http"],
        "CONSUL_HTTP_TOKEN": TOKEN,
        "CHECKPOINT_DISABLE": "1",
        "TF_CLI_ARGS": "-no-color",
        "TF_VAR_key": public_pem("rsa"),
    }

    def tofu(line):
        return output(tmp_path, programs / "tofu", *line.split(), **variables)

    def stored():
        lists = (
            "acl/policies",
            "acl/roles",
            "acl/tokens",
            "acl/auth-methods",
            "acl/binding-rules",
            "mesh/entries",
        )
        return [agent.call("GET", f"/v1/{it}")[2] for it in (*lists, "kv/?keys")]

    before = stored()
    tofu(f"init -plugin-dir={programs.parent}/plugins")
    for word, other in ("first", "second"), ("second", "first"):
        variables["TF_VAR_word"] = word
        tofu("apply -auto-approve")
        tofu("plan -detailed-exitcode")
        secret = tofu("output -raw secret")
        assert [agent.call("GET", f"/v1/kv/{it}/greeting", token=secret)[0] for it in (word, other)] == [
            200,
            403,
        ]
    for it in json.loads(tofu("show -json"))["values"]["root_module"]["resources"]:
        if it["mode"] == "managed" and it["type"] not in WITHOUT_IMPORT:
            values = it["values"]
            name = f"{values['kind']}/{values['name']}" if "kind" in values else values["id"]
            tofu(f"state rm {it['address']}")
            tofu(f"import {it['address']} {values['name'] if 'sources' in values else name}")
    tofu("plan -detailed-exitcode")
    tofu("destroy -auto-approve")
    assert stored() == before


def test_ansible_rerun_is_idempotent_except_for_uncomparable_fields(agent, tmp_path):
    """The API returns no `ValidDatacenters`. It links a policy by name and id, the module by one."""
    programs = installed("ansible=13.4")

    def changed(state):
        given = {"api_port": agent.told["http"].rpartition(":")[2], "token": TOKEN, "key": public_pem("rsa")}
        said = output(
            tmp_path,
            programs / "ansible-playbook",
            FILES / "play.yml",
            "-e",
            json.dumps(given | {"state": state, "ansible_python_interpreter": sys.executable}),
        )
        return re.findall(r"TASK \[(.*)\].*\nchanged", said)

    assert len(changed("present")) == 7
    assert changed("present") == ["policy with datacenters", "role"]
    assert agent.ok("GET", "/v1/acl/policy/name/far")["Datacenters"] == ["dc2"]
    assert len(changed("absent")) == 6  # the auth method takes its binding rule with it
