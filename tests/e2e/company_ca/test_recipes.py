"""The recipes of docs/guides/company-ca.md for OpenSSL and Vault, as the page gives them."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.e2e.company_ca.pki import Company, running_vault
from tests.e2e.company_ca.steps import fresh_leaf, install
from tests.support.manual import guides
from tests.support.plugins.external_programs import require
from tests.support.real_processes.servers import running_servers

pytestmark = pytest.mark.peer("openssl")
PAGE = (guides.GUIDES / "company-ca.md").read_text()


def assert_recipe_signs(program, server, company, **variables):
    (typed,) = re.findall(rf"^```sh\n({program} .*?)^```", PAGE, re.M | re.S)
    path = f"{Path(require(program)).parent}:{os.defpath}"

    def sign(request):
        (company.folder / "weft-ca.csr").write_text(request)
        environment = {"PATH": path, "HOME": str(company.folder), **variables}
        subprocess.run(["sh", "-ec", typed], cwd=company.folder, env=environment, check=True, timeout=60)
        return (company.folder / "weft-ca.pem").read_text()

    install(server, company, sign)
    assert company.verifies(fresh_leaf(server))


def test_openssl_signs_the_request(tmp_path):
    company = Company(tmp_path / "company")
    with running_servers(tmp_path, 1) as cluster:
        server = cluster.leader()
        domain = server.ok("GET", "/v1/connect/ca/roots")["TrustDomain"]
        extensions = re.sub(r"[\w-]+\.consul", domain, guides.file("company-ca", "weft-ca.ext"))
        (company.folder / "weft-ca.ext").write_text(extensions)
        assert_recipe_signs("openssl", server, company)


@pytest.mark.long
@pytest.mark.peer("vault")
def test_vault_signs_the_request(tmp_path):
    company = Company(tmp_path / "company")
    with running_servers(tmp_path, 1) as cluster, running_vault(company) as vault:
        variables = {"VAULT_ADDR": f"http://{vault.address}", "VAULT_TOKEN": "root"}
        assert_recipe_signs("vault", cluster.leader(), company, **variables)
