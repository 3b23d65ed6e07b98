"""`NAME.ingress.consul`: the gateways that lead to a service."""

from registry.catalog.cross_table.entries import set_config_entry
from registry.config_entries.kinds import encode_entry, entry_from_json
from tests.support.control_plane.catalog import MemoryCatalog, check, service, stamp
from tests.support.protocols.dns import Resolver, caller, texts

RIGHTS = [f'{it} {{ policy = "read" }}' for it in ('service "web"', 'service "edge"', 'node "n1"')]


def test_ingress_lookup_returns_healthy_gateways_subject_to_acls():
    world = MemoryCatalog.set_up()
    gateways = [service(f"edge-{n}", "edge", kind="ingress-gateway", address=f"10.2.0.{n}") for n in (1, 2)]
    world.register(*gateways, check("down", "edge-2", "critical"))
    listener = {"Port": 8443, "Protocol": "tcp", "Services": [{"Name": "web"}]}
    entry = entry_from_json({"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]})
    world.do(set_config_entry(stamp(), encode_entry(entry)))

    def ask(name, rights):
        return texts(Resolver(lambda: world.state, caller=caller("\n".join(rights))).ask(name))

    assert ask("web.ingress.consul", RIGHTS) == ["10.2.0.1"]
    listeners = texts(Resolver(lambda: world.state).ask("web.ingress.consul", "SRV"))
    assert listeners == ["1 1 8443 0a020001.addr.dc1.consul."]
    assert not ask("edge.ingress.consul", RIGHTS)
    for missing in RIGHTS:
        assert not ask("web.ingress.consul", set(RIGHTS) - {missing})
