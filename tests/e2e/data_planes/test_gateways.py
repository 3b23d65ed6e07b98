"""Envoy on hosts of its own: to and from a peer through mesh gateways, and out through an egress gateway."""

import pytest

from tests.e2e.peering.clusters_on_hosts import UPSTREAMS, each, invite, sites, wait

pytestmark = [pytest.mark.peer("curl")]


def start(site):
    site.start_servers()
    site.start_agents()
    site.start_gateways()
    site.start_services(1, UPSTREAMS)


def use_envoy(site, instance, service):
    """With a token of the service alone."""
    token = site.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": service}]})["SecretID"]
    unit = site.units[instance]
    unit.end("KILL")
    unit.host.write(f"/root/{instance}.token", token)
    unit.arguments = f"connect envoy -sidecar-for {instance} -token-file {instance}.token"
    unit.start("-admin-bind 127.0.0.1:0 -- --concurrency 1")


def answers(site, upstream, text):
    command = f"curl -s -m 5 -w ' %{{http_code}}' 127.0.0.1:{UPSTREAMS[upstream]}"
    wait(lambda: text in site.vms[0].run(command, check=False), f"{upstream} in {site.name} answers {text}")


def test_envoy_calls_and_is_called_through_gateways(tmp_path):
    pytest.importorskip("envoy", reason="needs the bench extra")
    with sites(tmp_path) as new:
        east, west = both = new("east", "west", (1, 1, 1)), new("west", "east", (1, 1, 1))
        each(start, both)
        use_envoy(east, "web", "web")
        use_envoy(east, "orders-1", "orders")
        answers(east, "local", "east 200")

        east.type(invite(west, east))
        each(lambda it: it.export(), both)
        answers(east, "across", "west 200")
        answers(west, "across", "east 200")

        east.entry("service-intentions", "orders", Sources=[{"Name": "*", "Action": "allow"}])
        answers(west, "across", " 403")  # the wildcard covers no peer
        answers(east, "local", "east 200")

        sources = [{"Name": "*", "Action": "allow"} | it for it in ({}, {"SamenessGroup": "shops"})]
        east.entry("service-intentions", "orders", Sources=sources)
        for member, answer in (("west", "east 200"), ("north", " 403")):
            east.entry("sameness-group", "shops", Members=[{"Peer": member}])
            answers(west, "across", answer)

        east.entry("service-resolver", "orders", Failover={"*": {"Targets": [{"Peer": "west"}]}})
        east.units["orders-1-app"].end("KILL")
        answers(east, "local", "west 200")

        outside, service = east.servers[0], {"Service": "abroad-first", "Port": 9500}
        outside.start("mkdir empty && exec python -m http.server 9500 --directory empty")
        east.put("/v1/catalog/register", {"Node": "outside", "Address": outside.address, "Service": service})
        east.entry("terminating-gateway", "terminating-gateway", Services=[{"Name": "abroad-first"}])
        east.entry("service-intentions", "abroad-first", Sources=[{"Name": "web", "Action": "allow"}])
        outside.start(f"exec weft gateway egress --address {outside.address} --token-file management.token")
        answers(east, "abroad-first", "Directory listing")
