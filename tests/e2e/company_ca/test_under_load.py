"""To the company's root, a renewal, and back, while every data plane carries calls."""

import json
import os
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from urllib.request import urlopen

import pytest

from tests.e2e.company_ca.peered_meshes import East, Load, West
from tests.e2e.company_ca.pki import Company, running_vault
from tests.e2e.company_ca.siblings import client_accepts, servers_accept, true_leaf
from tests.e2e.company_ca.steps import active_root, fresh_leaf, install, restored, weft
from tests.support.waiting import eventually

# Each move takes this long, and a minute more. Half of it must outlast an election on a busy machine.
LEAF_TTL_S = int(os.environ.get("WEFT_LEAF_TTL_S", "60"))
RETIRED_S = 3 * (LEAF_TTL_S + 60)

pytestmark = [pytest.mark.long, pytest.mark.peer("openssl"), pytest.mark.peer("vault")]


def lose_leader(east, load):
    """Right after the switch, so that the proxies get their new leaves from its successor."""
    leader = east.cluster.leader()
    leader.kill()
    east.cluster.leader()
    load.check(f"the leader {leader.name} is dead")
    leader.start()
    east.cluster.when_ready()


def finish(east, west, load):
    def has_one_root():
        own = east.agent.ok("GET", "/v1/connect/ca/roots")
        with urlopen(f"http://{west.admins['web-weft']}/config", timeout=60) as page:
            abroad = json.load(page)["snapshot"]["bundles"][own["TrustDomain"]]
        return len(own["Roots"]) == len(abroad) == 1

    eventually(has_one_root, "the old root retires, also at the peer", RETIRED_S, despite=AssertionError)
    load.check("the old root has retired")


def served_leaf(east):
    """The leaf that a sidecar shows to its callers."""
    return ssl.get_server_certificate(("127.0.0.1", east.relays["weft"].onward_port))


def assert_siblings_are_refused(company, **clusters):
    """Between two controls, in which the same probes show a true leaf."""
    east = clusters["east"]
    ours = active_root(east.agent)["RootCert"]
    cases = {
        "a true leaf": (True, lambda leaf: leaf),
        "a sibling's leaf": (False, lambda leaf: company.sibling_leaf(leaf[0])),
        "a leaf of a sibling with our name": (False, lambda leaf: company.sibling_leaf(leaf[0], ours)),
        "a true leaf again": (True, lambda leaf: leaf),
    }
    probes = {f"{name} {it}": probe for name, at in clusters.items() for it, probe in at.probes.items()}
    for case, (expected, make) in cases.items():
        servers = servers_accept(clusters, company.folder, make(true_leaf(east, "web")))
        with ThreadPoolExecutor(len(probes)) as threads:
            asked = {
                it: threads.submit(client_accepts, east, link, make, expected) for it, link in probes.items()
            }
        clients = {caller: it.result() for caller, it in asked.items()}
        print(
            f"{case}: {sum(servers.values())} of {len(servers)} servers accept it, "
            f"and {sum(clients.values())} of {len(clients)} clients"
        )
        assert servers == dict.fromkeys(servers, expected), case
        assert clients == dict.fromkeys(clients, expected), case


def test_move_renewal_and_return_fail_no_call_and_admit_no_sibling(tmp_path):
    company, backup = Company(tmp_path / "company"), tmp_path / "backup"
    for name in "east", "west":
        (tmp_path / name).mkdir()
    with ExitStack() as stack:
        east = East(stack, tmp_path / "east", servers=3, leaf_ttl_s=LEAF_TTL_S)
        west = West(stack, tmp_path / "west", east)
        load = stack.enter_context(Load(east=east, west=west).running())
        agent = east.agent
        assert not company.verifies(fresh_leaf(agent))

        print("To the company's root, with OpenSSL")
        domain = agent.ok("GET", "/v1/connect/ca/roots")["TrustDomain"]
        install(agent, company, partial(company.sign, trust_domain=domain))
        lose_leader(east, load)
        assert company.verifies(fresh_leaf(agent))
        assert_siblings_are_refused(company, east=east, west=west)
        finish(east, west, load)
        first = active_root(agent)
        assert company.verifies(served_leaf(east) + "".join(first["ExternalChain"]["Certs"]))

        print("A renewal, with Vault")
        with running_vault(company) as vault:
            install(agent, company, vault.sign)
        lose_leader(east, load)
        assert company.verifies(fresh_leaf(agent))
        finish(east, west, load)
        assert_siblings_are_refused(company, east=east, west=west)
        renewed = active_root(agent)
        assert renewed["SigningKeyID"] != first["SigningKeyID"]
        chain = "".join(renewed["ExternalChain"]["Certs"])
        assert company.verifies(served_leaf(east) + chain)
        weft(east.cluster.leader(), "backup", backup)

        print("Back to a self-signed root")
        weft(agent, "ca", "rotate", "--self-signed")
        lose_leader(east, load)
        assert not company.verifies(fresh_leaf(agent) + chain)
        finish(east, west, load)
        assert not company.verifies(served_leaf(east) + chain)
    assert load.failed == []

    with restored(tmp_path / "east", backup) as server:
        assert active_root(server)["ExternalChain"] == renewed["ExternalChain"]
        assert company.verifies(fresh_leaf(server))
