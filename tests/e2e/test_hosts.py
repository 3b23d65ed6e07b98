"""Three servers and two VMs, each with an address of its own, set up by hand as the pages say."""

import json
import re
from collections.abc import Iterator

import pytest

from tests.support.machines.hosts import Host, Lan, lan
from tests.support.plugins import external_programs
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long]

AS_OPERATOR = "export WEFT_HTTP_TOKEN_FILE=/etc/weft/management.token"
AS_TEAM = "export WEFT_HTTP_TOKEN_FILE=team.token"
SHARED = ("weft-server-ca.pem", "ca.key", "management.token")
WEB = {
    "Name": "web",
    "Port": 9080,
    "Connect": {
        "SidecarService": {"Proxy": {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9082}]}}
    },
}
BUY = """
import grpc
from examples.pb.shop.v1 import shop_pb2, shop_pb2_grpc
web = shop_pb2_grpc.WebStub(grpc.insecure_channel("127.0.0.1:9080"))
print(web.Buy(shop_pb2.PlaceRequest(item="tea", quantity=2), timeout=10, wait_for_ready=True).instance)
"""


def block(page: str, begin: str) -> str:
    """The first example of a page that begins so."""
    found = re.findall(r"```\w+\n(.*?)```", (PROJECT / "docs" / page).read_text(), re.S)
    return str(next(it for it in found if it.startswith(begin)))


def as_said(text: str, host: Host) -> str:
    """The example is for the first server or VM."""
    own = text.replace("s1", host.name).replace("vm1", host.name)
    return own.replace('bind = "10.0.0.1"', f'bind = "{host.address}"')


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lan]:
    external_programs.require("openssl")
    with lan(tmp_path_factory.mktemp("lan")) as made:
        yield made


@pytest.fixture(scope="module")
def servers(machines: Lan) -> list[Host]:
    """As docs/operating/cluster.md says."""
    hosts = [machines.host(f"s{number}") for number in (1, 2, 3)]
    admin = hosts[0]
    admin.run(block("operating/cluster.md", "weft tls ca create"))
    settings = block("operating/cluster.md", "# /etc/weft/server.toml")
    begin = re.search(r"ExecStart=\S*/(weft .*)", block("operating/cluster.md", "# weft.service"))
    assert begin
    for host in hosts:
        admin.run(f"weft tls cert create --node {host.name} --address {host.address}")
        for file in (*SHARED, f"dc1-server-{host.name}.pem", f"dc1-server-{host.name}-key.pem"):
            host.write(f"/etc/weft/{file}", admin.run(f"cat {file}"))
        host.write("/etc/weft/server.toml", as_said(settings, host))
        host.start(begin[1])
    eventually(lambda: _voters(admin) == 3, "three servers make a cluster")
    _until_listed(admin, hosts)
    return hosts


def _until_listed(admin: Host, hosts: list[Host]) -> None:
    """A server or an agent puts its node into the catalog once it listens and has joined."""
    names, listed = {host.name for host in hosts}, f"{AS_OPERATOR}; weft catalog nodes"
    eventually(lambda: names <= set(admin.run(listed, check=False).split()), f"the nodes {names}")


def _voters(admin: Host) -> int:
    said = admin.run(f"{AS_OPERATOR}; weft operator raft list-peers --format json", check=False)
    rows = json.loads(said) if said.startswith(("[", "{")) else []
    return sum(bool(row["Voter"]) for row in (rows["Servers"] if isinstance(rows, dict) else rows))


@pytest.fixture(scope="module")
def vms(machines: Lan, servers: list[Host]) -> list[Host]:
    """As docs/operating/agents.md says."""
    create, _, join = block("operating/agents.md", "weft join-token create").partition("\n")
    token = block("guides/access-control.md", 'weft acl token create --description "team of orders"').strip()
    made = servers[0].run(f"{AS_OPERATOR}; {token} --service-identity web --format json")
    hosts = [machines.host(f"vm{number}") for number in (1, 2)]
    for host in hosts:
        servers[0].run(f"{AS_OPERATOR}; {as_said(create, host)}")
        host.write(f"/root/{host.name}.join", servers[0].run(f"cat {host.name}.join"))
        host.write("/root/team.token", json.loads(made)["SecretID"])
        host.start(as_said(join, host))
    _until_listed(servers[0], hosts)
    return hosts


def begin_orders(host: Host) -> None:
    host.start("python -m examples.orders --listen 127.0.0.1:9081")
    host.start("weft sidecar --credential orders.credential --state-dir orders.state")


def buys(host: Host) -> str:
    return host.run("python buy.py", check=False).strip()


def test_mesh_call_between_two_vms_succeeds(servers: list[Host], vms: list[Host]) -> None:
    one, other = vms
    register = "weft services register --name orders --port 9081 --sidecar --credential orders.credential"
    one.run(f"{AS_TEAM}; {register}")
    begin_orders(one)
    other.write("/root/web.json", json.dumps(WEB))
    other.run(f"{AS_TEAM}; weft services register web.json --credential web.credential")
    other.start("weft sidecar --credential web.credential")
    other.start("python -m examples.web --listen 127.0.0.1:9080 --orders 127.0.0.1:9082")
    other.write("/root/buy.py", BUY)
    eventually(lambda: "PERMISSION_DENIED" in buys(other), "nobody has allowed the call")
    servers[0].run(f"{AS_OPERATOR}; {block('guides/intentions.md', 'weft intention create')}")
    eventually(lambda: buys(other) == "orders", "the call is answered on the other VM")


def test_envoy_and_proxyless_grpc_call_across_vms(servers: list[Host], vms: list[Host]) -> None:
    """As docs/guides/envoy.md and docs/guides/proxyless-grpc.md say."""
    one, other = vms
    envoy, proxyless = "guides/envoy.md", "guides/proxyless-grpc.md"
    typed = {}
    for host, page, name in ((one, envoy, "store"), (one, proxyless, "till"), (other, proxyless, "stock")):
        made = servers[0].run(f"{AS_OPERATOR}; weft acl token create --service-identity {name} --format json")
        host.write(f"/root/{name}.token", json.loads(made)["SecretID"])
        host.write(f"/root/{name}.json", block(page, f'{{"Name": "{name}"'))
        typed[name] = (
            f"export WEFT_HTTP_TOKEN_FILE={name}.token; {block(page, f'weft services register {name}')}"
        )
    client = block(proxyless, "# till.py")
    one.write("/root/till.py", client)
    one.write("/root/store.py", client.replace("xds:///stock", "127.0.0.1:9191"))
    other.write("/root/stock.py", block(proxyless, "# stock.py"))
    defaults = json.dumps({"Kind": "service-defaults", "Name": "stock", "Protocol": "grpc"})
    servers[0].run(f"{AS_OPERATOR}; echo '{defaults}' | weft config write -")
    other.start(typed["stock"])
    one.start(typed["store"])
    for name, call in (("store", "python store.py"), ("till", typed["till"])):
        eventually(lambda call=call: "PERMISSION_DENIED" in one.run(call, check=False), f"{name} is denied")
        servers[0].run(f"{AS_OPERATOR}; weft intention create {name} stock")
        eventually(lambda call=call: "SERVING" in one.run(call, check=False), f"{name} is answered")
    assert all("envoy/1." in it.run(f"{AS_OPERATOR}; weft proxies store") for it in servers)


def test_vm_and_its_services_recover_after_power_loss(servers: list[Host], vms: list[Host]) -> None:
    one, other = vms
    one.power_off()
    eventually(lambda: buys(other) != "orders", "its instance is gone")
    one.power_on()
    begin_orders(one)  # before the agent: units start in any order
    _, _, join = block("operating/agents.md", "weft join-token create").partition("\n")
    one.start(as_said(join, one))
    eventually(lambda: buys(other) == "orders", "its instance is back")


def test_cluster_keeps_working_after_losing_one_server(servers: list[Host], vms: list[Host]) -> None:
    servers[2].power_off()
    assert buys(vms[1]) == "orders"
    register = f"{AS_TEAM}; weft services register --name orders --id orders-2 --port 9002"
    eventually(lambda: vms[1].run(register, check=False) == "Registered: orders\n", "a VM registers")
    listed = f"{AS_OPERATOR}; weft catalog instances orders"
    eventually(lambda: "orders-2" in servers[0].run(listed, check=False), "the servers know of it")
