"""The broken states. Each breaks a whole mesh, lets doctor name the cause, and follows the remedy.

They run in this order on one mesh, and each also runs alone. Those in which days pass come last, because
`timedatectl` sets a host's clock to the real time.
"""

import json
import uuid
from collections.abc import Callable

from tests.proving.booted_mesh import KEYS, each
from tests.states.ward import DAY_S, Ward

STATES: dict[str, Callable[[Ward], None]] = {}


def state(function: Callable[[Ward], None]) -> Callable[[Ward], None]:
    STATES[function.__name__] = function
    return function


def follower(ward):
    leader = ward.leader()
    return next(it for it in reversed(ward.servers) if it is not leader)


def from_afar(ward, broken, cause):
    """Doctor on another machine sends the operator to the broken one."""
    said = ward.names(ward.front, cause)
    assert said.steps == [(broken.name, "weft doctor")], said.steps


# Units


@state
def stopped_agent(ward):
    ward.back.run("systemctl stop weft-agent")
    from_afar(ward, ward.back, "servers have lost contact with back")
    ward.follow(ward.names(ward.back, "weft-agent on back is stopped", has_token=False))


@state
def disabled_agent(ward):
    ward.back.run("systemctl disable --now weft-agent")
    ward.follow(ward.names(ward.back, "weft-agent on back is disabled", has_token=False))


@state
def stopped_server(ward):
    server = follower(ward)
    server.run("systemctl stop weft-server")
    ward.names(server, f"weft-server on {server.name} is stopped", has_token=False)
    ward.names(ward.front, f"the server on {server.address} is not running", has_token=False)
    ward.follow(ward.names(ward.front, f"the server on {server.name} is not running"))


@state
def stopped_sidecar(ward):
    ward.back.run("systemctl stop weft-service@orders")
    ward.follow(ward.names(ward.back, "weft-service@orders on back is stopped"))


@state
def stopped_application(ward):
    ward.back.run("systemctl stop orders")
    said = ward.names(ward.front, "orders.* on back is critical.*start or fix the application")
    assert "critical" in ward.follow(said)
    ward.back.run("systemctl start orders")


@state
def misspelt_setting(ward):
    server = follower(ward)
    server.run(
        "echo 'log_levl = \"info\"' >> /etc/weft/server.toml; systemctl restart --no-block weft-server"
    )
    ward.follow(ward.names(server, "weft-server on .* fails: .*no setting 'log_levl'", has_token=False))


@state
def unreadable_settings(ward):
    ward.back.run("echo 'not toml' >> /etc/weft/agent.toml; systemctl restart --no-block weft-agent")
    said = ward.names(ward.back, "weft-agent on back fails: /etc/weft/agent.toml: not TOML", has_token=False)
    ward.back.write("/usr/local/bin/vi", '#!/bin/sh\nsed -i "/not toml/d" "$1"\n', 0o755)
    ward.follow(said)


@state
def wrong_node_name(ward):
    ward.back.run(
        "echo 'node_name = \"s1\"' >> /etc/weft/agent.toml; systemctl restart --no-block weft-agent"
    )
    ward.follow(ward.names(ward.back, "weft-agent on back fails: .*is of node back", has_token=False))


@state
def port_taken(ward):
    ward.back.run("systemctl stop weft-agent")
    ward.back.run("systemd-run --unit squatter python3 -m http.server --bind 127.0.0.1 8500")
    ward.until(lambda: ward.back.run("curl -sS 127.0.0.1:8500"), "the port is taken")
    ward.back.run("systemctl start --no-block weft-agent")
    assert "python3" in ward.follow(ward.names(ward.back, "weft-agent on back fails: .*8500"))
    ward.back.run("systemctl stop squatter")


@state
def deleted_service_token(ward):
    made = dict(
        it.split()[:2] for it in ward.weft("acl token create --service-identity orders").splitlines()[1:]
    )
    ward.back.write("/etc/weft/services/orders.token", made["SecretID"])
    ward.weft("machine remove back orders")
    ward.back.run("systemctl restart weft-service@orders")
    ward.weft(f"acl token delete --revoke-credentials {made['AccessorID']}")
    cause = "the token of weft-service@orders on back has been deleted"
    ward.follow(ward.names(ward.back, cause, has_token=False))


@state
def service_that_has_outlived_its_token(ward):
    made = json.loads(ward.weft("acl token create --service-identity orders --format json"))
    ward.back.write("/etc/weft/services/orders.token", made["SecretID"])
    ward.back.run("systemctl restart weft-service@orders")
    ward.weft("machine add back orders")
    assert "weft enable" in ward.weft(f"acl token delete {made['AccessorID']}")
    ward.follow(ward.names(ward.back, "orders on back has ended; the instance goes on", has_token=False))
    ward.back.run("systemctl restart weft-service@orders")


@state
def service_taken_off_the_list(ward):
    ward.weft("machine add back orders")
    ward.back.run("weft machine token orders --out /etc/weft/services/orders.token")
    ward.back.run("systemctl restart weft-service@orders")
    ward.weft("machine remove back orders")
    ward.follow(ward.names(ward.back, "a service that the machine's allowlist lacks", has_token=False))


@state
def lost_service_token(ward):
    ward.front.run("rm /etc/weft/services/shop.token; systemctl restart --no-block weft-service@shop")
    ward.follow(ward.names(ward.front, "the token of weft-service@shop on front is missing"))


@state
def gateway_without_a_token(ward):
    ward.front.write("/etc/weft/gateways/mesh.env", "WEFT_SERVICE=border\n", 0o644)
    ward.front.run("systemctl enable --now --no-block weft-gateway@mesh")
    ward.follow(ward.names(ward.front, "the token of weft-gateway@mesh on front is missing"))
    assert "border" in ward.weft("proxies")
    ward.front.run("systemctl disable --now weft-gateway@mesh")


# Clocks and disks


@state
def fast_clock_on_the_leader(ward):
    leader = ward.leader()
    leader.set_clock(4 * DAY_S)
    ward.weft("kv put ahead yes", at=leader, check=False)
    ward.names(leader, f"the clock of {leader.name} is 4 days fast", has_token=False)
    ward.follow(ward.names(ward.front, f"the clock of {leader.name} is 4 days fast"))
    ward.back.run("systemctl restart weft-service@orders")  # it needs a new certificate


@state
def fast_clock_on_a_vm(ward):
    ward.back.set_clock(400 * DAY_S)
    ward.follow(ward.names(ward.back, "the clock of back is 400 days fast"))


@state
def slow_clock_on_a_vm(ward):
    ward.back.set_clock(-3 * 3600)
    ward.follow(ward.names(ward.back, "the clock of back is 3 hours slow", has_token=False))


def clear_disk(ward, host, seen_from):
    host.run("head -c 100M /dev/zero > /var/log/huge.log")
    host.fill_disk()
    ward.weft("kv put full yes", check=False)
    largest = ward.follow(ward.names(seen_from, f"the disk of {host.name} is full"))
    assert " /var/log/huge.log" in largest, largest
    host.run("rm /var/log/huge.log")
    host.free_disk()


@state
def full_disk_on_the_leader(ward):
    clear_disk(ward, ward.leader(), ward.front)


@state
def full_disk_on_a_vm(ward):
    clear_disk(ward, ward.back, ward.back)


# Agents


@state
def removed_agent(ward):
    ward.weft("operator remove-agent back")
    ward.follow(ward.names(ward.back, "the agent of back was removed", has_token=False))


@state
def vm_at_a_new_address(ward):
    """It heals by itself."""
    ward.back.cut()
    from_afar(ward, ward.back, "servers have lost contact with back")
    ward.back.move()
    ward.back.heal()
    ward.until(lambda: ward.back.address in ward.weft("catalog nodes"), "the node has its new address")
    ward.reports(ward.back, f"the agent of back is at {ward.back.address};")


@state
def cloned_vm(ward):
    clone = ward.back.clone("clone")
    ward.hosts.append(clone)
    ward.follow(ward.names(clone, "the agent of back is a clone", has_token=False))

    def both_serve():
        listed = ward.weft("catalog instances orders")
        assert [it.split()[3] for it in listed.splitlines()[1:]] == ["passing", "passing"], listed
        return True

    ward.until(both_serve, "both instances serve")
    ward.until(
        lambda: all(it.level != "problem" for it in ward.doctor(clone)), "doctor is silent on the clone"
    )
    ward.is_whole()
    clone.run("weft leave")
    clone.power_off()


# Servers


@state
def hung_server(ward):
    server = follower(ward)
    server.write("/run/systemd/system/weft-server.service.d/no.conf", "[Service]\nWatchdogSec=0\n", 0o644)
    server.run("systemctl daemon-reload && systemctl restart weft-server")
    ward.signal(server, "weft-server", "STOP")
    said = ward.names(ward.front, f"the server {server.name} does not answer")
    server.run("rm -r /run/systemd/system/weft-server.service.d && systemctl daemon-reload")
    ward.follow(said)


@state
def stopped_majority(ward):
    each(lambda it: it.run("systemctl stop weft-server"), ward.servers[1:])
    ward.follow(ward.names(ward.front, "the cluster has lost its majority", has_token=False))


@state
def stopped_servers(ward):
    each(lambda it: it.run("systemctl stop weft-server"), ward.servers)
    ward.follow(ward.names(ward.front, "no server answers front"))


@state
def removed_server(ward):
    server = follower(ward)
    ward.weft(f"operator raft remove-peer --address {server.address}:8300")
    ward.follow(ward.names(server, "weft-server on .* fails: .*removed from its cluster", has_token=False))


@state
def server_at_a_new_address(ward):
    server = follower(ward)
    server.move()
    ward.follow(ward.names(server, f"the address of {server.name} is now {server.address}"))


@state
def rebuilt_first_server(ward):
    """With `init` and the join file, it joins by itself."""
    first = ward.servers[0]
    join_file = first.run(f"cat {KEYS}/servers.join")
    ward.rebuild(first)
    ward.names(ward.front, f"the server on {first.name} is not running")
    ward.found(first, join_file)


@state
def rebuilt_first_server_without_keys(ward):
    first = ward.servers[0]
    ward.rebuild(first)
    ward.found(first)
    ward.names(ward.front, f"{first.address} belongs to a second cluster", has_token=False)
    ward.follow(ward.names(ward.front, f"{first.name} belongs to a second cluster"))


@state
def first_server_rebuilt_while_cut_off(ward):
    first = ward.servers[0]
    join_file = first.run(f"cat {KEYS}/servers.join")
    ward.rebuild(first)
    first.cut()
    ward.found(first, join_file)
    first.heal()
    ward.follow(ward.names(first, "weft-server on .* fails: .*has founded a second cluster"))


@state
def stale_join_file(ward):
    server = follower(ward)
    stale = server.run(f"cat {KEYS}/servers.join")
    ward.weft("operator rotate-key")
    ward.rebuild(server)
    ward.set_up_server(server, stale)
    ward.follow(ward.names(server, "weft-server on .* fails: .*no longer admits servers", has_token=False))


@state
def half_rotated_management_token(ward):
    token = f"{uuid.uuid4()}\n"
    for server in ward.servers[:2]:
        server.run(f"printf '{token}' > {KEYS}/management.token && systemctl restart weft-server")
    old = ward.front.run("cat management.token").strip()
    for host in (*ward.servers, *ward.vms):
        host.write("management.token", token)
    ward.follow(
        ward.names(ward.front, f"the old management token still works, because of {ward.servers[2].name};")
    )
    ward.until(lambda: "403" in ward.front.run(f"weft acl token list --token {old}", check=False), "it ends")


@state
def dead_server(ward):
    server = ward.leader()
    ward.lose(server)
    ward.names(ward.front, f"the server {server.name} does not answer")
    ward.new_machine()
    ward.follow(ward.noted(f"if {server.name} is gone for good"))


@state
def lost_majority(ward):
    for server in ward.servers[1:]:
        ward.lose(server)
    ward.names(ward.front, "the cluster has lost its majority")
    recovery = ward.noted("are gone for good")
    ward.new_machine()
    ward.follow(recovery)
    ward.new_machine()
    ward.follow(recovery, next(number for number, it in enumerate(recovery.steps) if "join-token" in it[1]))


@state
def restore_at_new_addresses(ward):
    ward.weft("backup /root/backup")
    for server in list(ward.servers):
        ward.lose(server)
    ward.names(ward.front, "no server answers front.*run weft doctor on one of its servers")
    first = ward.new_machine()
    first.path("/root/backup.snap").write_bytes(ward.front.path("/root/backup/backup.snap").read_bytes())
    ward.found(first, ward.front.run("cat backup/backup.keys"))
    first.run(f"weft snapshot restore backup.snap --token-file {KEYS}/management.token")
    for _ in range(2):
        ward.set_up_server(ward.new_machine(), ward.weft("join-token create --server", at=first))
    ward.follow(ward.names(first, "no agent reaches the servers: back, front may know only"))


# Days pass


def weekend(ward, token_of_back):
    """`back` is off for longer than its certificate lasts."""
    ward.front.write("/etc/weft/join-token", ward.weft("join-token create --reusable --ttl 2400h"))
    ward.front.run("systemctl restart weft-agent")
    ward.back.write("/etc/weft/join-token", ward.weft(f"join-token create {token_of_back}"))
    ward.back.power_off()
    ward.pass_days(4)


@state
def expired_agent_with_a_token(ward):
    """It heals by itself."""
    weekend(ward, "--reusable --ttl 2400h")
    ward.names(ward.front, "servers have lost contact with back")
    ward.back.power_on()


@state
def old_backup(ward):
    ward.weft("backup /root/backup")
    ward.pass_days(9)
    ward.follow(ward.names(ward.front, "the last good backup is 9 days old"))


@state
def expired_agent_without_a_token(ward):
    weekend(ward, "--reusable --ttl 1h")
    ward.back.power_on()
    ward.follow(ward.names(ward.back, "the agent of back has an expired certificate", has_token=False))


@state
def log_ahead_of_all_clocks(ward):
    """It heals by itself, faster than doctor looks."""
    ward.pass_days(2)
    ward.weft("kv put ahead yes")
    ward.pass_days(-ward.offset_s // DAY_S)
    ward.reports(ward.front, "the log's time is not ahead of the clocks")
    ward.back.run("systemctl restart weft-service@orders")  # it needs a new certificate
