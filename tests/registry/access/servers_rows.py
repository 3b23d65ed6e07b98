"""Requests that write or delete the servers' own rows in the catalog."""

VM, SERVER = {"Node": "vm1", "SkipNodeUpdate": True}, {"Node": "n1", "SkipNodeUpdate": True}
DEAD = {"Name": "dead", "Status": "critical"}


def txn(kind, verb, row, **more):
    return "/v1/txn", [{kind: {"Verb": verb, kind: row, **more}}]


WRITES = [
    ("/v1/catalog/register", VM | {"Service": {"Service": "consul"}}),
    ("/v1/catalog/register", VM | {"Service": {"Service": "consul", "ID": "other"}}),
    ("/v1/catalog/register", SERVER | {"Service": {"Service": "other", "ID": "consul"}}),
    ("/v1/catalog/register", {"Node": "n1", "Address": "192.0.2.9"}),
    ("/v1/catalog/register", SERVER | {"Check": DEAD | {"CheckID": "serfHealth"}}),
    ("/v1/catalog/register", SERVER | {"Check": DEAD | {"ServiceID": "consul"}}),
    ("/v1/agent/service/register", {"Name": "consul", "ID": "other"}),
    ("/v1/agent/service/register", {"Name": "other", "ID": "consul"}),
    ("/v1/agent/service/register", {"Name": "a", "Connect": {"SidecarService": {"Name": "consul"}}}),
    ("/v1/agent/service/register", {"Name": "a", "Check": {"CheckID": "serfHealth", "TTL": "9s"}}),
    ("/v1/agent/check/register", {"Name": "serfHealth", "TTL": "9s"}),
    txn("Service", "set", {"Service": "consul", "ID": "consul"}, Node="vm1"),
    txn("Node", "set", {"Node": "n1", "Address": "192.0.2.9"}),
    txn("Check", "set", DEAD | {"Node": "n1", "CheckID": "serfHealth"}),
]
DELETIONS = [
    ("/v1/catalog/deregister", {"Node": "n1"}),
    ("/v1/catalog/deregister", {"Node": "n1", "ServiceID": "consul"}),
    ("/v1/catalog/deregister", {"Node": "n1", "ServiceID": "other", "CheckID": "serfHealth"}),
    ("/v1/agent/service/deregister/consul", None),
    ("/v1/agent/service/maintenance/consul?enable=true", None),
    ("/v1/agent/check/deregister/serfHealth", None),
    txn("Node", "delete", {"Node": "n1"}),
    txn("Service", "delete", {"Service": "consul", "ID": "consul"}, Node="n1"),
    txn("Check", "delete", {"Node": "n1", "CheckID": "serfHealth"}),
]
