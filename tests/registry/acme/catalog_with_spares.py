"""A catalog with a gateway, whose certificates a test issues by hand."""

import time

import orjson

from registry.acme import schedule
from registry.catalog.cross_table.entries import delete_config_entry, set_config_entry
from registry.catalog.tables.acme_orders import get_order, set_acme_order
from registry.catalog.tables.config_entries import get_config
from registry.catalog.tables.spare_certificates import set_spare_key
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.mesh.gateways.ingress_certificates import port_certificates, unused_spares
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from tests.support.data_plane.ingress import gateway
from tests.support.identity.acme import ACME, DAY_S, chain_for, naming


class CatalogWithSpares(MemoryCatalog):
    """After each command, it deletes the needless spares as the leader does."""

    def change(self, *changes):
        """Each is an entry, or the `kind/name` to delete."""
        for it in changes:
            if isinstance(it, str):
                command = delete_config_entry(stamp(), *it.split("/"))
            else:
                command = set_config_entry(
                    stamp(), encode_entry(entry_from_json(orjson.loads(orjson.dumps(it))))
                )
            self.do(command)
            self.tidy()

    def tidy(self, days=0):
        for it in unused_spares(self.state, time.time() + days * DAY_S):
            self.do(set_spare_key(stamp(), it, ""))

    def issue(self, name, *hosts):
        entry, row = get_config(self.state, ACME, name), get_order(self.state, name)
        chain = chain_for(*(hosts := hosts or entry.hosts))
        self.do(set_acme_order(stamp(), schedule.mark_issued(entry, row, hosts, chain, "key", 0)))
        self.tidy()
        return chain

    def gets(self, host, port=443, days=0):
        held = port_certificates(self.state, get_config(self.state, "api-gateway", "edge"))[port]
        return (it := held.candidates().select(host, time.time() + days * DAY_S)) and held.pairs[
            it.value
        ].chain


def names(*labels):
    return gateway(naming(443, *labels))
