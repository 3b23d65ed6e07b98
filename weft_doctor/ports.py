"""`weft doctor`: checks the firewall rules that close this machine's application ports to other machines."""

from collections.abc import Iterator
from contextlib import suppress
from shlex import quote

from weft.host.listening import listeners
from weft.kernel.addresses import is_loopback
from weft.kernel.errors import EnvironmentProblem
from weft_cli.units import ports, records
from weft_cli.units.state import state_of
from weft_instance.ports import holder
from weft_instance.ports.firewall import CLOSED_PREFIX, refused_packets

from .finding import DoctorFinding, Step, note, problem


def check_ports(here: str) -> Iterator[DoctorFinding]:
    with suppress(EnvironmentProblem):  # only root may read the rules, and some of the files
        yield from _check_refused()
    with suppress(EnvironmentProblem):
        yield from _check_left_open(here)
    if ports.held_keys() and not state_of(holder.UNIT).is_running:
        yield problem(
            f"{holder.UNIT} does not run, so a firewall's reload would open the services' ports",
            Step(here, f"systemctl enable --now {holder.UNIT}"),
        )


def _check_refused() -> Iterator[DoctorFinding]:
    for (name, port), packets in sorted(refused_packets().items()):
        if not packets:
            continue
        text = (
            f"the closed port {port} has refused {packets} packet{'s' * (packets > 1)} from other machines; "
            "if those are callers, such as a load balancer, move them into the mesh, "
            f"or pass --public-port {port}"
        )
        if name != holder.FIREWALL:
            text += f". If its instance has ended, run: nft delete table inet {CLOSED_PREFIX}{name}"
        yield note(text)


def _check_left_open(here: str) -> Iterator[DoctorFinding]:
    """An open port is a problem already, by its instance's check. This adds the command that closes it."""
    for record in records.enabled():
        private = ports.private(record.key)
        for port in sorted(private - ports.closed(record.key)):
            if any(not is_loopback(listener.host) for listener in listeners(port)):
                accept = ports.closing_id(record.key, private)
                yield note(
                    f"Weft has left port {port} of {record.id} open, because other machines may use it; "
                    "close it once they have moved",
                    Step(here, f"weft enable {record.service} --id {quote(record.id)} --accept {accept}"),
                )
