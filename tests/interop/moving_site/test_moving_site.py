"""A site moves into the mesh under load, as docs/guides/from-discovery.md says, deploys, and fails over.

Traefik finds `web` by its tags. That calls `orders` with Spring Cloud and with grpc-spring, and the primary
of `db`. A job finds `web` and the primary by DNS. Prometheus scrapes each instance.
"""

from contextlib import closing

import pytest

from tests.interop.moving_site.clusters import Cluster
from tests.interop.moving_site.load import get
from tests.interop.moving_site.programs import PORTS, Instance, start_job, stop
from tests.interop.moving_site.shop import TRAEFIK_PORT, Site
from tests.support.machines.hosts import lan
from tests.support.waiting import eventually

PEERS = ("spring-shop", "traefik", "upstream-prometheus", "nft", "ss")
pytestmark = [pytest.mark.long, *map(pytest.mark.peer, PEERS)]
ON_SPRING = ("web", "orders")
EDGES = ("traefik => web", "web => orders", "web => db", "report => web", "report => db")


def prepare(site):
    site.east.save("mesh.hcl")
    site.east.follow("intention audit")
    site.east.follow("config write mesh.hcl")


def move_services(site):
    """While one machine has moved, calls go into the mesh and out of it. The database switches over."""
    for service in PORTS:
        site.east.save("orders-open.hcl", service)
        site.east.follow("config write orders-open.hcl", service)
        site.east.give_token(service, site.vms)
    of_replica, of_primary = site.vms
    site.move(site.instances(PORTS, of_replica))
    (promoted,) = site.instances(["db"], of_replica)
    assert get(of_replica, PORTS["db"], "/promote") == (200, promoted.name)
    promoted.role = "primary"
    site.settles()
    site.move(site.instances(PORTS, of_primary))


def move_callers(site):
    for service in ("traefik", "report"):
        site.east.give_token(service, [site.edge])
    site.start_traefik(TRAEFIK_PORT + 1, is_meshed=True)
    site.load.port = TRAEFIK_PORT + 1
    stop(site.job)
    # As the guide's limits say. The old Traefik has connections to the addresses that are now caught.
    site.edge.run("sysctl net.netfilter.nf_conntrack_tcp_loose=0")
    start_job(site.edge, is_meshed=True)
    site.settles()
    stop(site.traefik)
    site.prometheus.scrapes(site.serving)
    site.prometheus.scrape_only_the_mesh()


def close_services(site):
    def are_closed():
        return not any(host.run(f"ss -Hltn 'src {host.address} and sport < 10000'") for host in site.vms)

    for service in PORTS:
        site.east.save("mesh/orders.hcl", service)
    assert "(plaintext " in site.east.follow("plan mesh", check=False)
    assert not are_closed()
    site.east.follow("apply mesh")
    eventually(are_closed, "the applications' ports are closed")
    site.settles()


def deny_by_default(site):
    def knows_all_calls():
        learned = site.east.weft("intention learn")
        return all(edge in learned for edge in EDGES)

    eventually(knows_all_calls, "the servers have seen each caller")
    site.east.follow("intention learn learned")
    site.east.follow("apply learned")
    site.settles()


def start_abroad(west):
    west.give_token("orders", [west.server])
    return Instance(west, west.server, "orders", 1, is_meshed=True)


def add_failover(east, west):
    east.server.write("/root/east.token", west.weft("peering invite east"))
    east.weft("peering accept east.token --name west")
    exported = [{"Name": "orders", "Consumers": [{"Peer": "east"}]}]
    west.write(Kind="exported-services", Name="default", Services=exported)
    sources = [{"Name": "web", "Peer": "east", "Action": "allow"}]
    west.write(Kind="service-intentions", Name="orders", Sources=sources)
    east.write(Kind="service-resolver", Name="orders", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    eventually(lambda: east.read("/v1/health/service/orders?peer=west&passing"), "east sees west's orders")


def fail_over_and_back(site, abroad):
    """One instance stops, and the other one goes into maintenance. All calls return once both are back."""
    stopped, paused = site.instances(["orders"])
    others = site.instances(["web", "db"])
    stop(stopped)
    paused.host.run(f"weft maint --enable --service {paused.id} --token-file team.token")
    site.serving = [*others, abroad]
    site.settles()
    paused.host.run(f"weft maint --disable --service {paused.id} --token-file team.token")
    site.serving = [*others, paused]
    site.start(stopped.host, "orders")
    site.settles()


def test_site_moves_deploys_and_fails_over_and_no_call_fails(tmp_path):
    with lan(tmp_path) as machines:
        site = Site(machines)
        with closing(site.load):
            site.settles()
            site.prometheus.scrapes(site.serving)
            west = Cluster(machines.host("west"))
            abroad = start_abroad(west)
            prepare(site)
            move_services(site)
            move_callers(site)
            close_services(site)
            deny_by_default(site)
            for host in site.vms:
                site.deploy(site.instances(ON_SPRING, host))
            site.prometheus.scrapes(site.serving)
            add_failover(site.east, west)
            fail_over_and_back(site, abroad)
        assert not site.load.wrong_calls()
        assert not site.prometheus.foreign_series(site.started)
    print(f"{len(site.load.calls)} calls, and none has failed")
