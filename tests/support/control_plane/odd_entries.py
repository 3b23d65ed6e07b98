"""Config entries with odd values: the harmless ones, and those that no sidecar can use."""

from tests.registry.mesh.cluster_catalogs import route


def router(**destination):
    return {"Kind": "service-router", "Name": "orders", "Routes": [route("/a/", **destination)]}


def setting(name, value):
    return router(RequestHeaders={"Set": {name: value}})


def resolver(**fields):
    return {"Kind": "service-resolver", "Name": "orders", **fields}


def hashing(header):
    policies = [{"Field": "header", "FieldValue": header}]
    return resolver(LoadBalancer={"Policy": "ring_hash", "HashPolicies": policies})


def checked_by(check):
    return {"Kind": "service-defaults", "Name": "web", "UpstreamConfig": {"Defaults": {"HealthCheck": check}}}


HARMLESS = {
    "a blank at the end": (setting("x-a", "b "), lambda to, _: to.request_headers.set == (("x-a", "b"),)),
    "a blank in a path": (
        router(PrefixRewrite="/my files/"),
        lambda to, _: to.prefix_rewrite == "/my%20files/",
    ),
    "a long back-off": (
        router(NumRetries=2, RetryBackoff={"Max": "2m"}),
        lambda to, _: to.retry.backoff_max_s == 120,
    ),
    "a hash on the host": (hashing("Host"), lambda _, target: target.hash[0].name == "host"),
    "40 fail-over targets": (
        resolver(Failover={"*": {"Targets": [{"Service": f"spare{it}"} for it in range(40)]}}),
        lambda _, target: len(target.failover) == 40,
    ),
    "a rare check": (
        checked_by({"Interval": "2h", "HTTP": {"Path": "/santé"}}),
        lambda _, target: (target.health_check.interval_s, target.health_check.what) == (7200, "/sant%C3%A9"),
    ),
}

UNUSABLE = {
    "Routes[0].Destination.RequestHeaders": setting("x-site", "secret Zürich"),
    "LoadBalancer.HashPolicies[0]": hashing("content-length"),
    "UpstreamConfig.Defaults.HealthCheck": checked_by({"GRPC": {"Service": "a" * 128}}),
}
