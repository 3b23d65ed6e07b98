"""Which certificate each host gets as entries change, by the log alone."""

from dataclasses import replace
from itertools import permutations

import pytest

from registry.catalog import snapshot
from registry.catalog.cross_table.entries import delete_config_entry
from registry.catalog.cross_table.leaked_keys import renew_leaked
from registry.catalog.old_logs import Since
from registry.catalog.tables.acme_orders import get_order, set_acme_order
from registry.catalog.tables.spare_certificates import SPARES
from registry.mesh.gateways.ingress import ingress_plan
from tests.registry.acme.catalog_with_spares import CatalogWithSpares, names
from tests.support.control_plane.catalog import stamp
from tests.support.data_plane.ingress import gateway
from tests.support.identity.acme import ACME, inline, naming, ordered

OLD = inline("old", "a.test", "b.test")


@pytest.fixture
def cluster():
    it = CatalogWithSpares.set_up()
    it.change(ordered("one", "a.test", "b.test"), names("one"))
    it.first = it.issue("one")
    return it


@pytest.mark.parametrize("steps", list(permutations([ordered("one", "a.test", "b.test"), names("one")])))
def test_an_inline_certificate_serves_until_acme_has_issued(steps):
    cluster = CatalogWithSpares.set_up()
    for it in OLD, names("old"), *steps, "inline-certificate/old":
        cluster.change(it)
        assert it is OLD or cluster.gets("a.test") == OLD["Certificate"]
    assert cluster.issue("one") == cluster.gets("a.test")
    assert not cluster.state[SPARES]


def test_wildcard_certificate_is_fallback_for_matching_hosts(cluster):
    wide = inline("old", "*.shop.test")
    cluster.change(wide, names("old"), ordered("two", "www.shop.test"), names("two"))
    assert cluster.gets("www.shop.test") == wide["Certificate"]
    cluster.change(ordered("two", "a.www.shop.test"))
    assert not cluster.state[SPARES]


def test_fallback_certificate_serves_after_current_one_expires(cluster):
    cluster.change(
        brief := inline("old", "b.test", days=(-1, 9)), names("old", "one"), ordered("one", "a.test")
    )
    cluster.issue("one")
    assert cluster.gets("b.test") == brief["Certificate"]
    assert cluster.gets("b.test", days=10) == cluster.first


def test_hostname_moved_to_other_acme_entry_keeps_its_certificate(cluster):
    cluster.change(ordered("one", "a.test"))
    second = cluster.issue("one")
    for it in names("one", "two"), ordered("two", "b.test"):
        cluster.change(it)
        assert (cluster.gets("a.test"), cluster.gets("b.test")) == (second, cluster.first)
    cluster.state = snapshot.decode(list(snapshot.encode(cluster.state)))
    assert cluster.gets("b.test") == cluster.first
    assert cluster.issue("two") == cluster.gets("b.test")
    assert not cluster.state[SPARES]


@pytest.mark.parametrize("at", range(3))
def test_a_renamed_entry_keeps_its_certificate(cluster, at):
    steps = [f"{ACME}/one", ordered("two", "a.test", "b.test")]
    for it in *steps[:at], names("two"), *steps[at:]:
        cluster.change(it)
        assert cluster.gets("a.test") == cluster.first
    cluster.tidy(days=91)
    assert not cluster.state[SPARES]


def test_hostname_keeps_certificate_across_ports_but_not_across_gateways(cluster):
    other = gateway(naming(443, "three"), Name="other")
    cluster.change(ordered("one", "c.test"), ordered("two", "b.test"), ordered("three", "a.test"), other)
    cluster.change(gateway(naming(443, "one"), naming(444, "two")))
    for _ in range(2):
        assert cluster.gets("b.test", 444) == cluster.first
        assert (
            not ingress_plan(cluster.state, "api-gateway", "other").resources["ingress"].ingress.certificates
        )
        cluster.issue("one")


@pytest.mark.parametrize(("days", "stays"), [((1, 90), True), ((-9, -1), True), ((-80, 1), False)])
def test_an_inline_certificate_is_replaced_only_by_a_valid_one(days, stays):
    cluster = CatalogWithSpares.set_up()
    cluster.change(OLD, names("old"), new := inline("old", "a.test", days=days))
    assert cluster.gets("a.test") == (OLD if stays else new)["Certificate"]
    cluster.change("inline-certificate/old")
    assert not cluster.state[SPARES]


def test_leaked_key_is_served_only_until_new_certificate_is_issued(cluster):
    cluster.issue("one", "a.test")
    cluster.do(renew_leaked(stamp(), ["one"], []))
    assert cluster.gets("b.test") == cluster.first
    assert cluster.issue("one", "a.test") == cluster.gets("a.test")
    assert not cluster.gets("b.test") and not cluster.state[SPARES]


def test_old_commands_store_no_fallback_certificate_or_new_order_field(cluster):
    cluster.do(renew_leaked(stamp(), ["one"], []))
    row = get_order(cluster.state, "one")
    order = set_acme_order(stamp(), replace(row, is_leaked=False, account_key="resealed"))
    order.version = Since.RENEWAL_TIMES - 1
    cluster.do(order)
    assert get_order(cluster.state, "one").is_leaked
    delete = delete_config_entry(stamp(), ACME, "one")
    delete.version = Since.SPARE_CERTIFICATES - 1
    cluster.do(delete)
    assert not cluster.state[SPARES]
