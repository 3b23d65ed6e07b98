"""The rule in a real kernel, between machines of their own."""

import subprocess
import sys

import pytest

from tests.e2e.closed_ports.small_site import as_user, status, stay_connected, tables, wait
from tests.support.machines.hosts import lan
from tests.support.processes import Child

pytestmark = [pytest.mark.system, pytest.mark.peer("nft", "curl")]
SERVER = f"{sys.executable} -m http.server --directory /srv --bind ::"
SHELL = """
import socket, sys
from weft_instance.ports.user_rule import UserRule
from weft_instance.ports.firewall import Firewall, refused_packets
from weft_instance.ports.outside_calls import ports_in_use
firewall = Firewall("test")
rule = UserRule("test")
def bound(host, port, device=b""):
    made = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device)
    made.bind((host, port))
    made.listen()
    return made
for line in sys.stdin:
    print(eval(line), flush=True)
"""
HOLDER = "from weft_instance.ports.holder import main; main()"
SUPERVISOR = """
import socket, time
from weft_instance.ports import holder
sockets = [socket.create_server(("127.0.0.1", port)) for port in (81, 82)]
for _ in range(600):
    answer = holder.admit_only("web", frozenset([1001]), sockets)
    print("guarded:", len(answer.inodes), answer.refusals, flush=True)
    time.sleep(0.2)
"""
# What Docker loads for `--publish 8080:80`.
PUBLISH = """
table ip docker {
  chain in {
    type nat hook prerouting priority dstnat; fib daddr type local tcp dport 8080 dnat to 172.17.0.2:80
  }
  chain out { type nat hook postrouting priority srcnat; ip saddr 172.17.0.0/24 masquerade; }
}
"""


@pytest.fixture
def hosts(tmp_path):
    with lan(tmp_path) as network:
        yield network.host("vm"), network.host("stranger"), network


@pytest.fixture
def shell(hosts):
    command = [*hosts[0].in_network(), sys.executable, "-c", SHELL]
    with Child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:

        def evaluate(line):
            child.stdin.write(f"{line}\n".encode())
            child.stdin.flush()
            return child.stdout.readline().decode().strip()

        evaluate.process = child
        yield evaluate


def serve(host, *ports):
    for port in ports:
        host.start(f"{SERVER} {port}")
    for port in ports:
        wait(lambda port=port: status(host, f"127.0.0.1:{port}") == 200, "it listens")


def test_only_those_ports_are_closed_and_only_to_other_machines(hosts, shell):
    def answers(host):
        return [
            status(host, f"{address}:{port}") for port in (80, 81) for address in (vm.address, "[fd00::1]")
        ]

    vm, stranger, _ = hosts
    vm.run("ip addr add fd00::1/64 dev eth0 nodad")
    stranger.run("ip addr add fd00::2/64 dev eth0 nodad")
    serve(vm, 80, 81)
    serve(stranger, 80)
    shell("firewall.close_only(frozenset([80]))")
    assert answers(stranger) == [0, 0, 200, 200]
    assert answers(vm) == [200] * 4 and status(vm, f"{stranger.address}:80") == 200
    assert shell("refused_packets()") == "{('test', 80): 2}"
    assert vm.run("cat /proc/net/nf_conntrack", check=False).count("tcp") == 0

    vm.run("nft flush ruleset")
    assert answers(stranger) == [0, 0, 200, 200]
    shell("firewall.close_only(frozenset([80]))")
    shell.process.kill()
    wait(lambda: tables(vm) == ["weft_closed_test"], "its own table goes with the process")
    assert answers(stranger) == [0, 0, 200, 200]


def test_published_port_is_seen_in_use_and_closed_while_the_container_still_calls_out(hosts, shell):
    vm, stranger, network = hosts
    container = network.host("container")
    container.run("ip addr flush eth0 && ip link set eth0 down name unused")
    pid = container.in_network()[2]
    subprocess.run(
        [*vm.in_network(), *f"ip link add docker0 type veth peer eth0 netns {pid}".split()], check=True
    )
    vm.run("ip addr add 172.17.0.1/24 dev docker0 && ip link set docker0 up")
    vm.run(f"echo 1 > /proc/sys/net/ipv4/ip_forward && echo '{PUBLISH}' | nft -f -")
    container.run(
        "ip addr add 172.17.0.2/24 dev eth0 && ip link set eth0 up && ip route add default via 172.17.0.1"
    )
    serve(container, 80)
    serve(stranger, 8080)
    wait(lambda: status(stranger, f"{vm.address}:8080") == 200, "the port is published")
    assert shell("ports_in_use({8080})") == "frozenset({8080})"
    shell("firewall.close_only(frozenset([8080]))")
    assert status(stranger, f"{vm.address}:8080") == 0
    assert status(container, f"{stranger.address}:8080") == 200
    shell("firewall.close_only(frozenset())")
    assert status(stranger, f"{vm.address}:8080") == 200 and tables(vm) == []


def test_port_is_in_use_only_if_another_machine_is_served_there(hosts, shell):
    vm, stranger, _ = hosts
    serve(vm, 80, 82, 83)
    closes_last = "import socket\nall = socket.create_server(('', 81))\nwhile True: all.accept()[0].recv(1)"
    vm.start(f'{sys.executable} -c "{closes_last}"')
    own_firewall = "add table inet own; add chain inet own in { type filter hook input priority 0; }"
    vm.run(f"nft '{own_firewall}; add rule inet own in iif != lo tcp dport 83 reject'")
    stay_connected(stranger, vm.address, 80)
    stay_connected(vm, vm.address, 82)
    knock = f"for port in 81 83; do : < /dev/tcp/{vm.address}/$port; done"
    stranger.start(f"while sleep 0.5; do ({knock}); done")
    assert shell("sorted(ports_in_use({80, 81, 82, 83}))") == "[80, 81]"
    assert tables(vm) == []


def test_outgoing_connection_from_a_closed_port_gets_its_answers(hosts, shell):
    vm, stranger, _ = hosts
    serve(stranger, 80)
    shell("firewall.close_only(frozenset([50051]))")
    assert status(vm, f"--local-port 50051 {stranger.address}:80") == 200
    assert status(stranger, f"{vm.address}:50051") == 0
    assert shell("refused_packets()") == "{('test', 50051): 1}"


def connects(host, address, port, uid):
    typed = f"cd / && {as_user(uid)} bash -c ': < /dev/tcp/{address}/{port}' && echo yes"
    return host.run(typed, check=False).strip() == "yes"


@pytest.mark.parametrize(
    ("made", "dialled"),
    [("'127.0.0.1', 81", "127.0.0.1"), ("'::1', 81", "::1"), ("'0.0.0.0', 81, b'lo'", "127.9.9.9")],
)
def test_guard_refuses_and_names_other_users_until_its_listener_closes(hosts, shell, made, dialled):
    vm = hosts[0]
    assert shell(f"len(rule.admit_only(frozenset([0, 1001]), [own := bound({made})]).inodes)") == "1"
    assert [connects(vm, dialled, 81, uid) for uid in (0, 1001, 1002)] == [True, True, False]
    for refusals in "[(81, 1002)]", "[]":
        assert shell("rule.admit_only(frozenset([0, 1001]), [own]).refusals") == refusals
    shell("rule.release(), (rule := UserRule('test')).load()")
    assert not connects(vm, dialled, 81, 1002)
    shell("rule.admit_only(frozenset(), [own])")
    assert connects(vm, dialled, 81, 1002) and tables(vm) == []
    shell("rule.admit_only(frozenset([0]), [own]), own.close(), rule.load()")
    assert tables(vm) == []


def test_no_socket_blocks_the_listener_of_another_program(hosts, shell):
    vm = hosts[0]
    shell("(others := [bound('127.0.0.1', 81), bound('0.0.0.0', 82, b'lo')])")
    for made in (
        "bound('127.0.0.2', 81)",
        "bound('127.0.0.1', 82, b'eth0')",
        "bound('0.0.0.0', 82, b'eth0')",
        "(udp := socket.socket(type=socket.SOCK_DGRAM), udp.bind(('127.0.0.1', 81)))[0]",
    ):
        assert shell(f"rule.admit_only(frozenset([0]), [own := {made}]).problem, own.close()") == "('', None)"
        assert connects(vm, "127.0.0.1", 81, 1002) and connects(vm, "127.0.0.1", 82, 1002)


def test_holder_guards_the_sockets_that_it_is_sent_and_keeps_none(hosts):
    vm = hosts[0]
    vm.write("/root/supervisor.py", SUPERVISOR)
    vm.start(f"mkdir /run/weft-ports && {sys.executable} -c '{HOLDER}' - /srv")
    wait(vm.path("/run/weft-ports/socket").exists, "the holder listens")
    supervisor = vm.start(f"echo $$ > pid && exec {sys.executable} supervisor.py")
    wait(lambda: "guarded: 2" in vm.said(), "both listeners are guarded")
    assert [connects(vm, "127.0.0.1", 82, uid) for uid in (1001, 1002)] == [True, False]
    wait(lambda: "[[82, 1002]]" in vm.said(), "it hears of the refusal")
    vm.run("kill $(cat pid)")
    supervisor.wait(60)
    wait(lambda: tables(vm) == [], "the guards end with their listeners")
