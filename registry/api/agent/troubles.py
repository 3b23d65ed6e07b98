"""Lists the faults of this process, and of the agents and proxies that are connected to this server.

A `Trouble` is one such fault: for example a disk, log or DNS resolver that hangs, is slow or is full.
"""

from collections.abc import Iterable, Iterator

from weft.answers import operator as answers
from weft.kernel.troubles import TROUBLES, Fault, Part, Trouble

from ...catalog.tables.services import get_instance, split_instance_key
from ..http import can_read
from ..http.handling import Call, Dependencies


def own_troubles(parts: Dependencies) -> list[Trouble]:
    """Returns this process's current faults, at most one for each part, such as the disk or the resolver.

    A server's Raft log and its other files may share a disk, so a fault that the Raft log reports replaces
    any other of the same part.
    """
    found = {
        trouble.part: trouble for trouble in (*TROUBLES.current(), parts.log.status().trouble) if trouble
    }
    if parts.is_server and parts.server.admission.is_behind:
        found[Part.REPLICA] = Trouble(Part.REPLICA, Fault.BEHIND)
    return list(found.values())


def render_own(parts: Dependencies) -> list[answers.Trouble]:
    return render_troubles(own_troubles(parts), parts.agent.node.name, "server")


def render_connected(call: Call) -> Iterator[answers.Trouble]:
    """Yields the faults of the connected agents and proxies that the token may read."""
    server = call.parts.server
    may = call.caller.may
    state = call.parts.log.view()
    for lease in server.leases:
        if lease.troubles and can_read.node_name(may, lease.node):
            yield from render_troubles(map(Trouble._make, lease.troubles), lease.node, "agent")
    for proxy in server.proxies.local:
        key = proxy.instance_key
        troubles = (Trouble(Part.PROCESS, Fault.HUNG),) if proxy.is_silent else proxy.troubles
        if troubles and can_read.service_name(may, proxy.service) and can_read.instance_key(may, key):
            row = get_instance(state, key)
            process = "gateway" if row and row.is_gateway else "sidecar"
            yield from render_troubles(troubles, split_instance_key(key)[1], process, key)


def render_troubles(
    troubles: Iterable[Trouble], node: str, process: str, instance: str = ""
) -> list[answers.Trouble]:
    return [
        {"Node": node, "Process": process, "Instance": instance, "Part": part, "Fault": fault, "Subject": on}
        for part, fault, on in troubles
    ]
