"""A restore brings back no key of an ingress certificate in silence."""

import pytest

from registry.catalog.cross_table.leaked_keys import renew_leaked
from registry.catalog.restore import rehearse_restore
from registry.catalog.schema import new_draft
from registry.catalog.tables.acme_orders import get_order
from registry.catalog.tables.spare_certificates import SPARES
from tests.registry.acme.catalog_with_spares import CatalogWithSpares, names
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.catalog import stamp
from tests.support.identity.acme import inline, ordered
from tests.support.refusals import id_in
from weft.kernel.steps import run_steps
from weft.pb.catalog.v1.command_pb2 import RestoreTerms

pytestmark = pytest.mark.invariant("revocation")

ENTRY = "/v1/config/inline-certificate/old"
OLD = inline("old", "a.test")


@pytest.fixture
async def api():
    async with guarded_registry() as running:
        await running.told("PUT", "/v1/config", OLD)
        running.archive = (await running.client.call("GET", "/v1/snapshot", X_Consul_Token=MANAGEMENT))[2]
        yield running


async def restore_once_accepted(api, query=""):
    status, text = await api.call("PUT", f"/v1/snapshot?{query}", api.archive)
    assert status == 409 and "this revives the ingress certificate old" in text
    await api.told("PUT", f"/v1/snapshot?{query}&accept={id_in(text)}", api.archive)


async def test_replaced_certificate_stays_replaced_unless_the_restore_revives_secrets(api):
    new = inline("old", "a.test")
    await api.told("PUT", "/v1/config", new)
    report = await api.told("PUT", "/v1/snapshot?report", api.archive)
    assert [(row["Kind"], row["Name"]) for row in report["StillRevoked"]] == [("ingress certificate", "old")]
    assert (await api.told("GET", ENTRY))["Certificate"] == new["Certificate"]
    await restore_once_accepted(api, "revive-secrets")
    assert (await api.told("GET", ENTRY))["Certificate"] == OLD["Certificate"]


async def test_deleted_certificate_returns_only_once_that_is_accepted(api):
    await api.told("DELETE", ENTRY)
    await restore_once_accepted(api)
    assert (await api.told("GET", ENTRY))["Certificate"] == OLD["Certificate"]


async def test_unchanged_certificate_is_not_named(api):
    report = await api.told("PUT", "/v1/snapshot?report", api.archive)
    assert report["StillRevoked"] == report["Revived"] == report["Lost"] == []


def test_leaked_acme_key_returns_neither_as_the_certificate_nor_as_a_spare():
    cluster = CatalogWithSpares.set_up()
    cluster.change(ordered("one", "a.test", "b.test"), names("one"))
    cluster.issue("one")
    cluster.change(ordered("one", "a.test"))
    cluster.issue("one")
    saved = cluster.state
    assert saved[SPARES]
    cluster.do(renew_leaked(stamp(), ["one"], []))
    renewed = cluster.issue("one")

    draft = new_draft(cluster.state, cluster.state.index + 1, cluster.state.time_ms)
    run_steps(rehearse_restore(draft, saved, RestoreTerms(keeps_certificates=True)))
    assert (get_order(draft.state, "one").chain, len(draft.state[SPARES])) == (renewed, 0)
