"""A sidecar without a supervisor, which has only its credential: docs/guides/services.md#definition-files.

Its service has no callers. The judges see whether it is passing, and what doctor says about it.
"""

import random
from collections.abc import Iterator

from .. import procedures
from ..access import is_stored
from ..application import Instance
from ..cluster import Cluster, NotPossible
from ..hosts import Host
from ..procedures import Procedure, until
from ..steps import operation
from ..world import World

SERVICE = "ledger"
PORT = 9500
DEFINITION = (
    f'service {{ name = "{SERVICE}" port = {PORT} connect {{ sidecar_service {{}} }} '
    f'check {{ http = "http://127.0.0.1:{PORT}/health" interval = "5s" }} }}'
)


def _register(world: World, host: Host) -> Procedure:
    """With a local secret, which root puts into a file."""
    commands = (
        f"weft machine token {SERVICE} --out local.token",
        f"weft services register {SERVICE}.hcl --credential {SERVICE}.credential --token-file local.token",
    )

    def attempt() -> bool:
        is_admitted = world.cluster.rights.admit(host, SERVICE)
        return is_admitted and all(host.boot and is_stored(host.run(command)) for command in commands)

    return until(lambda: host.is_retired or attempt(), f"{SERVICE} is registered")


def renew_credential(world: World) -> None:
    """The manual asks for this once the servers that the sidecar knows are gone, or lack its credential."""

    def renew() -> None:
        procedures.carry_out(world, _register(world, instance.host))
        instance.sidecar.restart()
        instance.sidecar.may_fail = False

    if instance := world.notes.get(SERVICE):
        instance.sidecar.may_fail = True
        world.chores.append(renew)


@operation()
def run_with_credential(world: World, draw: random.Random) -> None:
    """Starts that sidecar, or restarts it."""
    if (instance := world.notes.get(SERVICE)) and not instance.host.is_retired:
        instance.sidecar.restart()
        return
    host = draw.choice(world.cluster.agents).host
    if not host.boot or host in world.notes.get("cloned", ()):  # its clone may hold the node
        raise NotPossible
    instance = Instance(world.cluster, SERVICE, SERVICE, PORT, {})
    world.notes[SERVICE] = world.application.instances[SERVICE] = instance
    instance.application = world.start_unit(host, SERVICE, f"application {SERVICE}")
    host.write_and_tell(f"{SERVICE}.hcl", DEFINITION)
    procedures.carry_out(world, _register(world, host))
    command = f"weft sidecar --credential {SERVICE}.credential --state-dir {SERVICE}.state"
    instance.sidecar = world.start_unit(host, f"{SERVICE}-sidecar", command)

    def problems(cluster: Cluster) -> Iterator[str]:
        if any(agent.host is host for agent in cluster.agents):
            path = f"/v1/health/connect/{SERVICE}?passing"
            answer = cluster.ask(host, "GET", path, is_told=False)
            if answer.status != 200 or not answer.body:
                yield f"{SERVICE} is not passing"

    def admit_again() -> None:
        """After a restore that has taken the service off the list."""
        if not (host.is_retired or world.cluster.rights.is_listed(host, SERVICE)):
            procedures.carry_out(world, _register(world, host))
            instance.sidecar.restart()

    world.routines.append(admit_again)
    world.healing_checks.append(problems)
