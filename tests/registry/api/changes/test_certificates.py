"""An undo brings a certificate back, and a plan warns of a host without one."""

from functools import partial

import pytest

from registry.catalog.apply import apply
from registry.catalog.expiry import expire
from registry.catalog.tables.acme_orders import AcmeOrder, get_order, set_acme_order
from registry.catalog.tables.changes import REVISIONS
from registry.catalog.tables.config_entries import get_config
from registry.config_entries.fields import DAY_MS
from registry.rollouts.watch.undo import is_irreversible
from tests.support.control_plane.catalog import stamp
from tests.support.data_plane.ingress import SHOP, certificate, gateway, listener, route, rule

SITE = gateway(listener(443, "shop")), route(rule("/", "orders"), Hostnames=["shop.test"])
GIT = {"Owner": "git", "Prune": True}


@pytest.mark.parametrize("instead", [[], [certificate("shop", "other.test")]])
async def test_undo_restores_certificate_private_key_within_a_week(shop, instead):
    assert not (await shop.plan(*SITE, SHOP))["Warnings"]
    await shop.apply(*SITE, SHOP, **GIT)
    old = get_config(shop.state, "inline-certificate", "shop")
    assert "shop.test:443 would have no valid certificate" in str(await shop.plan(*SITE, *instead, **GIT))
    await shop.apply(*SITE, *instead, **GIT)
    (revision,) = shop.state[REVISIONS].prefix((2,))
    for days in 6, 8:
        later = apply(
            shop.state, expire(stamp(shop.state.time_ms + days * DAY_MS)), shop.state.index + 1
        ).state
        assert is_irreversible(later, revision) == (days > 7)
    assert await shop.told("PUT", "/v1/mesh/undo/2") == {"Number": 3, "Kept": []}
    assert get_config(shop.state, "inline-certificate", "shop") == old


async def test_undo_restores_deleted_acme_certificate_without_new_order(shop):
    acme = {"Kind": "acme-certificate", "Name": "blog", "Hostnames": ["blog.test"], "AcceptTerms": True}
    await shop.apply(acme | {"Directory": "https://127.0.0.1:1/"})
    issued = AcmeOrder("blog", chain="chain", private_key="key", issued_for="blog.test", renew_ms=5)
    await shop.registry._writer.propose(partial(set_acme_order, row=issued))
    await shop.told("DELETE", "/v1/config/acme-certificate/blog")
    assert not get_order(shop.state, "blog").chain
    await shop.told("PUT", "/v1/mesh/undo/2")
    back = get_order(shop.state, "blog")
    assert (back.chain, back.private_key, back.issued_for, back.renew_ms) == ("chain", "key", "blog.test", 5)
