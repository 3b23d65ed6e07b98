"""Requests to the catalog and to health, over HTTP and DNS, and prepared queries."""

from urllib.parse import quote

from .compare import Differential, by, nothing
from .sides import DATACENTER

NODE_ID = "aaaaaaaa-0000-0000-0000-000000000001"
READS = f"""
    catalog/datacenters catalog/nodes catalog/nodes?node-meta=rack:r1 catalog/service/web
    catalog/service/WEB catalog/service/web?tag=v1 catalog/service/web?tag=blue
    catalog/service/web?tag=v1&tag=Blue catalog/service/web?tag= catalog/service/none catalog/service/
    catalog/service/web/ catalog/service/consul catalog/service/with%20space catalog/service/s%C3%A9rvice
    catalog/service/routed catalog/node/e1 catalog/node/E1 catalog/node/none catalog/node/{NODE_ID}
    catalog/node/aaaaaaaa catalog/node-services/e1 catalog/node-services/none catalog/connect/web
    catalog/nodes?dc=far catalog/nodes?dc= catalog/nodes?dc={DATACENTER} catalog/nodes?stale&consistent
    catalog/nodes?index=x catalog/nodes?index=-1 catalog/nodes?wait=5 catalog/nodes?wait=&index=
    catalog/nodes?pretty catalog/nodes/ catalog/nodes?ns= health/service/web health/service/web?passing
    health/service/web?passing=1 health/service/web?passing=false health/service/web?passing=True
    health/service/web?passing=yes health/service/web?tag=v2&passing health/service/web?tag=&passing
    health/service/none health/service/ext health/connect/web health/checks/web health/checks/none
    health/node/e1 health/node/e3 health/node/none health/state/any health/state/critical
    health/state/warning health/state/unknown health/state/odd health/state/any?node-meta=rack:r1
"""
FILTERS = (
    *("Service.Meta.k == v", 'Service.Meta["k"] == "v"', "k in Service.Meta", 'Service.Meta.absent != "x"'),
    *(
        '"v1" in Service.Tags',
        'Service.Tags contains "v1"',
        "Service.Tags is empty",
        '"eb" in Service.Service',
    ),
    *("Checks.Status == passing", "Checks.Status != critical", 'not (Node.Node == e1 or Node.Node == "e2")'),
    *('Node.Node matches "^e[12]$"', "Node.Meta.rack == `r1`", "Service.Weights.Passing == 5"),
    *("Service.Port != 80", "Service.Port == abc", "Service.Nope == 1", "Service.Meta.absent is empty", ""),
)
QUESTIONS = f"""
    web.service.consul, web.service.consul SRV, web.service.consul AAAA, web.service.consul TXT,
    web.service.consul MX, web.service.consul SOA, WEB.Service.CONSUL, v1.web.service.consul,
    blue.web.service.consul, a.b.web.service.consul, _web._tcp.service.consul SRV,
    _web._v1.service.consul SRV, _web._udp.service.consul SRV, web.service.{DATACENTER}.consul,
    web.service.far.consul, none.service.consul, ext.service.consul, ext.service.consul SRV,
    six.service.consul, six.service.consul AAAA, six.service.consul SRV, dot.ted.service.consul,
    under_score.service.consul, under_score.service.consul SRV, mixedcase.service.consul SRV,
    t599.routed.service.consul, e1.node.consul, e1.node.consul TXT, e1.node.consul SRV, e4.node.consul,
    e5.node.consul AAAA, e6.dotted.test.node.consul, none.node.consul, 0a000001.addr.consul,
    0a000001.addr.consul AAAA, 1.0.0.10.in-addr.arpa PTR, 2.0.1.10.in-addr.arpa PTR,
    9.9.9.10.in-addr.arpa PTR, consul SOA, consul NS, consul, service.consul, web.consul, example.test,
    consul.service.consul
"""


def _register(both: Differential, node: str, address: str, service: object = None, **more: object) -> None:
    both.put("catalog/register", {"Node": node, "Address": address, "Service": service, **more})


def registrations(both: Differential) -> None:
    web = {"ID": "web1", "Service": "web", "Tags": ["v1", "Blue", "a.b"], "Port": 80, "Meta": {"k": "v"}}
    probe = {"HTTP": "http://e1.invalid/", "Interval": "10s"}  # nobody runs a check of an external node
    check = {"CheckID": "c1", "Name": "c", "Status": "passing", "ServiceID": "web1", "Definition": probe}
    of_node = {"NodeMeta": {"rack": "r1"}, "TaggedAddresses": {"wan": "10.9.0.1"}}
    _register(both, "e1", "10.0.0.1", web, Check=check, **of_node)
    web = {"ID": "web2", "Service": "web", "Tags": ["v2"], "Address": "10.1.0.2", "Port": 81}
    warning = {"Name": "w", "Status": "warning", "ServiceID": "web2"}
    _register(both, "e2", "10.0.0.2", web | {"Weights": {"Passing": 5, "Warning": 2}}, Checks=[warning])
    _register(both, "e3", "10.0.0.3", {"ID": "web3", "Service": "web", "Port": 82}, Check={"Name": "of-node"})
    _register(both, "e4", "db.example.test", {"Service": "ext", "Port": 5432})
    _register(both, "e5", "fd00::5", {"Service": "six", "Port": 1})
    _register(both, "e6.dotted.test", "10.0.0.6", {"Service": "dot.ted", "Port": 1})
    _register(both, "e7", "10.0.0.7", {"Service": "under_score", "Address": "e1.node.consul", "Port": 7})
    _register(both, "e8", "10.0.0.8", {"Service": "MixedCase"}, NodeMeta={"a": None})
    _register(both, "e9", "10.0.0.9", {"Service": "with space", "ID": "id with space/and:more"})
    _register(both, "e9", "10.0.0.9", {"Service": "sérvice", "Tags": ["", "x", "x", "ü"]})
    _register(
        both, "e9", "10.0.0.9", {"Service": "routed", "Tags": ["x" * 9000, *map("t{}".format, range(600))]}
    )
    _register(both, "e1", "10.9.9.9", SkipNodeUpdate=True)
    both.put("catalog/register", {"node": "lower", "address": "10.0.0.14", "service": {"service": "low"}})

    for node, address in (("node with space", "10.0.0.10"), ("", "10.0.0.10"), ("e10", "")):
        _register(both, node, address)
    for odd in (
        *(
            {"Service": it}
            for it in ({"ID": "x"}, {"Service": "p", "Port": 70000}, {"Service": "p", "Port": "80"})
        ),
        *(
            {"Check": {"Name": "x"} | it}
            for it in ({"ServiceID": "absent"}, {"Status": "odd"}, {"Node": "other"})
        ),
        *({"ID": "nope"}, {"NodeMeta": {"consul-x": "1"}}, {"NodeMeta": {"a.b": "1"}}, {"Unknown": 1}),
    ):
        both.put("catalog/register", {"Node": "odd", "Address": "10.0.0.11", **odd})
    for node in ("old-name", "new-name"):
        _register(both, node, "10.0.0.12", ID=NODE_ID)
    both.get("catalog/node/old-name", shape=bool)
    for body in ({"Node": "odd"}, {"Node": "node with space"}, {"Node": "old-name"}, {"Node": "none"}, {}):
        both.put("catalog/deregister", body)


def reads(both: Differential) -> None:
    both.get(*READS.split())
    for query in ("", "?node-meta=rack:r1", "?stale"):
        both.get(
            f"catalog/services{query}", shape=lambda body: {name: sorted(it) for name, it in body.items()}
        )
    both.get("health/service/web?cached", "status/leader", "status/peers", shape=nothing)
    both.get(*(f"health/service/web?filter={quote(it)}" for it in FILTERS), shape=len)
    both.get(f"catalog/nodes?filter={quote('Meta.rack == r1')}", "catalog/node/e1?filter=Port==80")
    both.dig(*(it.strip() for it in QUESTIONS.split(",")))
    for method in ("POST", "DELETE", "OPTIONS", "HEAD"):
        both.ask(method, "catalog/nodes", shape=nothing)
    both.get(
        "/v1/none", "/v1//catalog/nodes", "//v1/catalog/nodes?stale", "//v1/agent/self", "health/service"
    )
    for headers in ({"Host": "consul:8500"}, {"Origin": "http://app.test"}):
        both.get("catalog/datacenters", headers=headers)


def queries(both: Differential) -> None:
    service = {"Service": "web", "Tags": ["!v2"], "OnlyPassing": True, "Failover": {"Datacenters": ["far"]}}
    both.post("query", {"Name": "q", "Service": service, "DNS": {"TTL": "10s"}}, keep={"query": "ID"})
    for refused in ({"Name": "q", "Service": service}, {"Name": "Q", "Service": service}, {"Name": "r"}):
        both.post("query", refused)
    service = {"Service": "WEB", "ServiceMeta": {"k": "v"}, "NodeMeta": {"rack": "r1"}}
    both.post("query", {"Name": "Meta", "Service": service})
    template = {"Type": "name_prefix_match", "Regexp": "^geo-(.*?)-([^\\-]+?)$", "RemoveEmptyTags": True}
    service = {"Service": "${match(1)}", "Tags": ["${match(2)}", "${match(3)}"]}
    both.post("query", {"Name": "Geo-", "Template": template, "Service": service})
    both.get("query", shape=by("Name"))
    for path in ("@query@", "meta/execute", "Q/execute", "geo-web-v1/execute", "geo-web-v1/explain"):
        both.get(f"query/{path}")
    both.get("query/none/execute")
    both.dig("meta.query.consul", "geo-web-v2.query.consul SRV", "none.query.consul", "q.query.consul")
    both.put("query/@query@", {"Name": "q", "Service": {"Service": "none"}})
    both.get("query/q/execute")
    for _ in range(2):
        both.delete("query/@query@")
    both.get("query/@query@")
