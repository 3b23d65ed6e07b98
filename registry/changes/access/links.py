"""What a change does to the services behind egress gateways, and to the TLS on the way there."""

from collections.abc import Iterable, Iterator

from ...catalog.tables.config_entries import get_config
from ...config_entries.terminating_gateway import TerminatingGateway
from ...discovery_chain.chain import EntryKey
from ...mesh.gateways.egress_links import find_egress_link
from .finding import AccessFinding, Level, States


def diff_links(states: States, keys: Iterable[EntryKey]) -> Iterator[AccessFinding | None]:
    """Reports each service that comes behind an egress gateway, or whose CAFile is replaced or removed.

    A removed SNI is not reported: the gateway then verifies the instance's address, which is no weaker.
    """
    entries = (get_config(state, *key) for key in keys for state in states)
    names = {
        service.name
        for entry in entries
        if isinstance(entry, TerminatingGateway)
        for service in entry.services
    }
    for name in sorted(names):
        old, new = (find_egress_link(state, name) for state in states)
        if new:
            link = AccessFinding(Level.OPENED, "", name, gateway=new.gateway)
            if not old or old.gateway != new.gateway:
                text = f"the gateway {new.gateway} now leads to"
                yield link._replace(text=text, opposite=f"the gateway {new.gateway} no longer leads to")
            if old and old.service.ca_file not in ("", new.service.ca_file):
                if new.service.ca_file:
                    yield link._replace(text=f"the gateway {new.gateway} trusts another CAFile for")
                else:
                    text = f"this removes TLS between the gateway {new.gateway} and"
                    yield link._replace(level=Level.WARNING, text=text)
        yield None
