"""A registry with ACLs that serves xDS, and has the services web and orders."""

import pytest

from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded
from tests.support.control_plane.registry import running_registry


@pytest.fixture
async def site(tmp_path):
    acl = AclSettings(management=ManagementToken(MANAGEMENT))
    async with running_registry(acl=acl, data_dir=tmp_path / "data", xds_port=0) as client:
        site = Guarded(client)
        for name in ("web", "orders"):
            service = {"Name": name, "Port": 8080, "Connect": {"SidecarService": {"Checks": []}}}
            await site.told("PUT", "/v1/agent/service/register", service)
        yield site


@pytest.fixture
async def token(site):
    return await site.told("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
