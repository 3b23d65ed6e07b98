"""Decides which ports `weft enable` closes to other machines, and closes them."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from weft.api_client.client import ApiClient
from weft.api_client.dev_mesh import is_dev_mesh
from weft.host.listening import listeners
from weft.kernel.addresses import port_of
from weft.kernel.errors import EnvironmentProblem, WeftError
from weft.protocol.overrides import describe_refusal
from weft_instance.ports.outside_calls import ports_in_use

from ..options import upstream_users
from ..units import ports, records
from ..units.records import Record
from ..views.output import say
from . import enable_proxy
from .enable_maintenance import TIMEOUT_S, client_of


@contextmanager
def closing(api: ApiClient, key: str, variables: Mapping[str, str], accept: Sequence[str]) -> Iterator[bool]:
    """Closes the ports that are new in the instance's `variables`, and undoes that if the block fails.

    Yields whether anything changed. A port that the instance had before is closed only if `accept` says so.
    Raises EnvironmentProblem.
    """
    before = ports.closed(key)
    was_held = key in ports.held_keys()
    has_users = bool(upstream_users.admitted_uids(variables.get(upstream_users.VARIABLE, "").split()))
    private = ports.private_in(variables)
    is_accepted = ports.closing_id(key, private) in accept
    wanted = private if is_accepted else private - (ports.private(key) - before)
    if wanted - before and is_dev_mesh(api):
        wanted &= before
    added = wanted - before
    is_permissive = bool(added) and _is_permissive(api, key.partition("@")[0])
    exposed = open_addresses(key, added)
    if not (is_accepted or is_permissive):
        _require_unused(frozenset(map(port_of, exposed)), ports.closing_id(key, private))
    try:
        obstacle = ports.close_only(key, wanted, wanted if is_permissive else None, has_users=has_users)
        if obstacle and exposed:
            from weft_instance.supervisor.exposure import refusal

            raise EnvironmentProblem(f"nothing has changed, because {refusal(exposed, obstacle)}")
        yield wanted != before
    except WeftError:
        ports.close_only(key, before, has_users=was_held)
        raise
    if added and obstacle:
        say(
            f"warning: bind the program to 127.0.0.1; Weft cannot close its port, because {obstacle}",
            err=True,
        )
    elif added and not is_permissive:
        say(f"closed to other machines: port {', '.join(map(str, sorted(added)))}", err=True)


def is_accepted_for(record: Record, accept: Sequence[str]) -> bool:
    return ports.closing_id(record.key, ports.private(record.key)) in accept


def close_stored(record: Record, accept: Sequence[str]) -> bool:
    """Closes the ports of an enabled instance, and returns whether that has changed anything."""
    with closing(client_of(record), record.key, records.variables(record.key), accept) as has_changed:
        return has_changed


def open_addresses(key: str, numbers: frozenset[int]) -> tuple[str, ...]:
    """Returns where the application listens beyond loopback on these ports."""
    from weft_instance.supervisor.application_check import exposed_addresses
    from weft_instance.supervisor.plaintext_ports import ALL_ADDRESSES

    if not numbers:
        return ()
    # The running sidecar may have the same port at the machine's address, as in permissive mode.
    sidecar_uid = enable_proxy.sidecar_user(key)
    of_sidecar = frozenset(
        listener.inode
        for port in numbers
        for listener in listeners(port)
        if listener.uid == sidecar_uid and listener.host not in ALL_ADDRESSES
    )
    return exposed_addresses(numbers, of_sidecar)


def _require_unused(open_ports: frozenset[int], closing_id: str) -> None:
    if used := sorted(ports_in_use(open_ports)):
        findings = [f"this closes port {port}, which other machines are using" for port in used]
        flags = " ".join(f"--public-port {port}" for port in used)
        other_way = f"Make the service permissive until they have moved, pass {flags} to serve anyone"
        raise EnvironmentProblem(describe_refusal(findings, [closing_id], other_way))


def _is_permissive(api: ApiClient, service: str) -> bool:
    with suppress(WeftError):
        defaults = api.fresh_copy(TIMEOUT_S).get(f"/v1/config/service-defaults/{service}")
        return bool(defaults.get("MutualTLSMode") == "permissive")
    return False
