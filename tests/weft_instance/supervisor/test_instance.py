"""What `weft run` registers, and the options that say it."""

import os
import socket

import pytest

from weft.api_client.client import ApiClient
from weft_cli import program
from weft_cli.options.instance import build_instance
from weft_instance.supervisor.instance import Instance, Upstream, free_port, own_address

NOTHING = {"port": None, "upstream": (), "id": "", "address": "", "tag": ()}


def described(address="127.0.0.1:8500", **given):
    return build_instance(ApiClient(address), "orders", {**NOTHING, **given})


def test_local_instance_id_includes_port():
    found = described(port=9001, upstream=("billing=9002", "mail=/run/mail.sock"))
    assert found == Instance(
        "orders",
        "orders-9001",
        9001,
        upstreams=(Upstream("billing", 9002), Upstream("mail", 0, "/run/mail.sock")),
    )


def test_registration_with_remote_registry_includes_own_address(monkeypatch):
    monkeypatch.setattr("weft_instance.supervisor.instance.own_address", lambda _registry: "127.0.0.2")
    found = described("10.0.0.1:8500", port=9001)
    assert found.id == f"orders-{socket.gethostname()}-9001"
    assert found.address == "127.0.0.2"
    document = found.definition()
    assert document["Address"] == document["Connect"]["SidecarService"]["Address"] == "127.0.0.2"
    assert document["Connect"]["SidecarService"]["Port"] in range(21000, 21256)


def test_address_is_omitted_with_local_agent():
    assert own_address("http://127.0.0.1:8500") == own_address("http://localhost:8500") == ""


def test_free_port_skips_port_in_use():
    host = f"127.1.{os.getpid() // 256 % 256}.{os.getpid() % 256}"  # the demo needs these ports of 127.0.0.1
    first = free_port(host)
    with socket.create_server((host, first)):
        assert free_port(host) > first


@pytest.mark.parametrize(
    "text", ["billing", "billing=", "billing=0", "billing=70000", "billing=10.0.0.1:80", "=1"]
)
def test_malformed_upstream_is_rejected(text, capsys):
    assert program.run(["run", "--service", "orders", "--upstream", text, "--", "true"]) == 2
    assert "--upstream" in capsys.readouterr().err
