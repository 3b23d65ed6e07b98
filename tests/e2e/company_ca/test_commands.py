"""The commands of docs/guides/company-ca.md, with the `openssl` command as the company's CA."""

from functools import partial

import pytest

from tests.e2e.company_ca.pki import Company
from tests.e2e.company_ca.steps import active_root, fresh_leaf, install, restored, weft
from tests.support.real_processes.servers import running_servers

pytestmark = pytest.mark.peer("openssl")


def test_leaves_verify_against_company_root_after_restore_and_renewal_until_return(tmp_path):
    company, backup = Company(tmp_path / "company"), tmp_path / "backup"
    with running_servers(tmp_path, 1) as cluster:
        server = cluster.leader()
        assert not company.verifies(fresh_leaf(server))
        domain = server.ok("GET", "/v1/connect/ca/roots")["TrustDomain"]
        install(server, company, partial(company.sign, trust_domain=domain, days=29))
        assert company.verifies(fresh_leaf(server))
        first = active_root(server)["ExternalChain"]
        assert "a self-signed root replaces it at" in weft(server, "doctor", exits=1)
        weft(server, "backup", backup)

    with restored(tmp_path, backup) as server:
        assert active_root(server)["ExternalChain"] == first
        assert company.verifies(fresh_leaf(server))

        install(server, company, partial(company.sign, days=730))
        renewed = active_root(server)["ExternalChain"]
        assert renewed["NotAfter"] > first["NotAfter"]
        assert company.verifies(fresh_leaf(server))

        weft(server, "ca", "rotate", "--self-signed")
        assert not company.verifies(fresh_leaf(server) + "".join(renewed["Certs"]))
