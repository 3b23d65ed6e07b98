"""Scenarios of splits and balancing."""

from uuid import uuid4

from tests.e2e.data_planes.scenarios.shared import UNAVAILABLE, critical, ignored, scenario


def servers_of_users(link):
    """The instances that answer, and whether each user stays with one."""
    seen = [set(link.calls(4, user=uuid4())) for _ in range(10)]
    return set().union(*seen), all(len(servers) == 1 for servers in seen)


BY_USER = [{"Field": "header", "FieldValue": "user"}]


@scenario("Split by weight", ({"b", "c"}, True))
def split(mesh):
    mesh.put("splitter", Splits=[{"Weight": 85, "ServiceSubset": "b"}, {"Weight": 15, "ServiceSubset": "c"}])
    yield lambda link: (set(seen := link.calls(60)), seen.count("b") >= 44)


@scenario("Sticky split", ({"a", "c"}, True), ignored("Sticky", ({"a", "c"}, False)))
def sticky_split(mesh):
    mesh.put("splitter", Splits=[{"Weight": 50, "ServiceSubset": subset} for subset in "ac"], Sticky=BY_USER)
    yield servers_of_users


@scenario("Ring hash", ({"a", "b"}, True))
def ring_hash(mesh):
    mesh.resolve("ab", LoadBalancer={"Policy": "ring_hash", "HashPolicies": BY_USER})
    yield servers_of_users


@scenario("Weights of instances", (set("abc"), True))
def weights(mesh):
    mesh.resolve("abc", LoadBalancer={"Policy": "round_robin"})
    yield lambda link: (set(seen := link.calls(80)), 50 <= seen.count("c") <= 70)


@scenario("Prefer the caller's zone", {"b"})
def locality(mesh):
    mesh.resolve("abc", PrioritizeByLocality={"Mode": "failover"})
    yield lambda link: set(link.calls(20))


@scenario("Leave out a critical instance", {"b"})
def health(mesh):
    mesh.resolve("ab")
    with critical(mesh, "a"):
        yield lambda link: set(link.calls(20))


@scenario("Fail over", {"c"})
def failover(mesh):
    mesh.resolve("b", Failover={"b": {"Targets": [{"ServiceSubset": subset} for subset in "zca"]}})
    mesh.until(lambda link: set(link.calls(20)) == {"b"})
    with critical(mesh, "b"):
        yield lambda link: set(link.calls(20))


@scenario("Fail at once without an instance", UNAVAILABLE)
def no_instance(mesh):
    mesh.resolve("z")
    yield lambda link: link.call()
