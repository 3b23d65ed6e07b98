"""By which right each instance runs, as the operator knows it: a machine's list, or a token.

The invariant `ownership`: nothing but an operator's revocation ends a healthy instance on a joined machine.
So a start by a sure right is never refused. A supervisor that has served never exits by itself, even without
a right, and returns to the mesh when its right does.
`calls` and `healing` then see to it that the instance also serves.
"""

import math
import random
import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..system.kernel import KERNEL, Process, sleep
from .application import Instance
from .hosts import Host, Unit

if TYPE_CHECKING:
    from .cluster import Cluster

JOIN_S = 5.0  # the operator gives a new machine this long to join
KILLED_APPLICATION = 128 + 9  # the exit code that `weft run` passes on
REFUSED = "(403)"


@dataclass(eq=False)
class Token:
    accessor: str
    secret: str
    has_ended: bool | None = False  # None if the operator cannot know

    @property
    def path(self) -> str:
        return f"/etc/weft/{self.accessor}.token"

    def copy_to(self, host: Host) -> str:
        """Returns the path of the copy."""
        host.write(self.path, self.secret)
        return self.path


class Rights:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self.tokens: dict[Instance, Token] = {}  # with which the running supervisor has registered
        self.revoked: dict[Instance, None] = {}  # they run on, until the operator cleans up
        self.restored_rows = set[Instance]()  # a snapshot may have their rows, by a token that still works
        self._former_tokens: dict[Instance, Token] = {}
        self._listed: dict[tuple[Host, str], float] = {}  # what is surely on a list, and since when
        self._ever_listed = set[tuple[str, str]]()  # by the node's name, and unless it was surely taken off
        self._served: dict[Instance, tuple[Process, float]] = {}  # the supervisor that was seen in service
        self._doubted: dict[Instance, None] = {}  # they may have lost their right
        self._world.routines.append(self._repair)

    # --- lists ---

    def is_listed(self, host: Host, service: str) -> bool | None:
        """None if the operator cannot know."""
        if (host, service) in self._listed:
            return True
        return None if (host.name, service) in self._ever_listed else False

    def draw_join(self, draw: random.Random, name: str) -> tuple[str, list[str]]:
        """Returns the command that makes a join token for a new machine, and the services that it grants."""
        services = [service for service in self._cluster.upstreams if draw.random() < 0.6]
        reusable = draw.choice(("--node-prefix vm --reusable", "--reusable"))
        scope = draw.choice((f"--node {name}", f"{reusable} --ttl 8760h"))
        flags = "".join(f" --service {service}" for service in services)
        return f"weft join-token create {scope}{flags}", services

    def on_joining(self, host: Host, command: str, services: Collection[str]) -> None:
        """An agent has started with the join token of `command`."""

        def leave_reusable_token() -> None:
            """With it, the agent can return by itself. It grants no service."""
            if host.boot and not self._world.wait_until(has_joined, JOIN_S):
                self.doubt_list(host)
            host.write("/etc/weft/agents.join", self._cluster.keys["agents.join"])

        def has_joined() -> bool:
            answer = self._cluster.ask(host, "GET", "/v1/agent/membership", is_told=False)
            return answer.status == 200 and answer.body["State"] == "joined"

        self.on_listed(host, *services)
        if "--reusable" not in command:
            self._world.chores.append(leave_reusable_token)

    def on_listed(self, host: Host, *services: str) -> None:
        for service in services:
            self._ever_listed.add((host.name, service))
            self._listed.setdefault((host, service), KERNEL.now)

    def admit(self, host: Host, service: str) -> bool:
        """Puts a service on a machine's list, unless it is there. Returns whether it surely is."""
        if self.is_listed(host, service):
            return True
        self._ever_listed.add((host.name, service))
        for instance in self.revoked:
            if (instance.host, instance.service) == (host, service):  # it finds its new local secret
                self._world.promises.access.removals.pop(instance, None)
        shells = [unit.host for unit in self._cluster.nodes if unit.host.boot]
        ends = KERNEL.now + JOIN_S
        while shells and shells[0].boot:
            done = shells[0].run(f"weft machine add {host} {service}")
            if not done.exit_code:
                self.on_listed(host, service)
            if "(404)" not in done.errors or KERNEL.now > ends:
                break
            sleep(0.5)
        return bool(self.is_listed(host, service))

    def doubt_list(self, host: Host, service: str = "", *, since: float = -1.0) -> None:
        """The list may lose this service, or else all that it has got after `since`."""
        for key, listed_at in list(self._listed.items()):
            if key[0] is host and service in ("", key[1]) and listed_at >= since:
                del self._listed[key]
                self._world.is_calm = False
                for instance in self._cluster.instances_on(host):
                    if instance.service == key[1]:
                        self.doubt(instance)

    def on_unlisted(self, host: Host, service: str) -> None:
        self._ever_listed.discard((host.name, service))

    # --- instances ---

    def before_start(self, instance: Instance, host: Host, token: Token | None) -> str:
        """Returns the flags that give a new instance its right."""
        if token:
            self.tokens[instance] = token
            return f" --token-file {token.copy_to(host)}"
        if not self.admit(host, instance.service):
            self._doubted[instance] = None
        return ""

    def on_new_token(self, instance: Instance, token: Token) -> None:
        """Its file has this token now. A supervisor that is only starting may have read the old one."""
        self.tokens[instance] = token
        if self.has_served(instance):
            self._served[instance] = instance.sidecar.process, KERNEL.now  # for `before_restore`
        else:
            self.doubt(instance)

    def before_new_key(self, host: Host) -> None:
        """The machine joins anew, and so no longer recognises the tokens that have ended."""
        self.doubt_list(host)
        for instance in self._cluster.instances_on(host):
            if instance in self.tokens and self.tokens[instance].has_ended is not False:
                self.doubt(instance)

    def instances_of(self, token: Token) -> list[Instance]:
        return [instance for instance in self._cluster.instances if self.tokens.get(instance) is token]

    def may_return(self, instance: Instance) -> bool:
        """Whether a token may register it again, whatever the list says."""
        return instance in self.tokens and not self.tokens[instance].has_ended

    def on_in_service(self, instance: Instance, supervisor: Process) -> None:
        if self._served.get(instance, (None,))[0] is not supervisor:
            self._served[instance] = supervisor, KERNEL.now

    def on_healed(self) -> None:
        for instance in self._cluster.instances:
            self.on_in_service(instance, instance.sidecar.process)

    def has_served(self, instance: Instance) -> bool:
        """Whether its present supervisor was seen in service."""
        return self._served.get(instance, (None,))[0] is instance.sidecar.process

    def doubt(self, instance: Instance) -> None:
        """It may leave the mesh. Before that must heal, the operator gives it its machine's right."""
        self._world.is_calm = False
        self._world.promises.strike(instance)
        self._doubted[instance] = None

    def before_token_ends(self, token: Token) -> None:
        """An ended token starts nothing, but its running instances go on."""
        token.has_ended = token.has_ended or None
        for instance in self.instances_of(token):
            if not self.has_served(instance):
                self.doubt(instance)

    def before_restore(self, saved_at: float) -> None:
        """A restore revokes the rights that are newer than its snapshot."""
        self.restored_rows |= {held for held, token in self._former_tokens.items() if not token.has_ended}
        for unit in self._cluster.nodes:
            self.doubt_list(unit.host, since=saved_at)
        for instance in self._cluster.instances:
            if instance in self.tokens and self._served.get(instance, (None, math.inf))[1] >= saved_at:
                self.tokens[instance].has_ended = self.tokens[instance].has_ended or None
                self.doubt(instance)

    def hand_over(self, instance: Instance) -> bool:
        """Lets the next start use the local secret, as `weft enable` does. That restarts nothing."""
        if not self.admit(instance.host, instance.service):
            return False
        instance.sidecar.command = re.sub(r" --token-file \S+", "", instance.sidecar.command)
        return True

    def may_exit(self, instance: Instance) -> bool:
        """Whether the manual lets a start of its supervisor fail for want of a right."""
        if instance in self._doubted or instance not in self._cluster.instances:
            return True
        token = self.tokens.get(instance)
        is_stale = token and token.has_ended is not False and "--token-file" in instance.sidecar.process.words
        return bool(is_stale) and not self.has_served(instance)

    def _repair(self) -> None:
        for instance in [leaving for leaving in self._cluster.instances if self.may_exit(leaving)]:
            self.doubt(instance)
            self._world.require(
                lambda ending=instance: self.hand_over(ending), f"{instance} is admitted", 120, 5
            )
            if token := self.tokens.pop(instance, None):  # or else it looks up its local secret by itself
                self._former_tokens[instance] = token
                instance.sidecar.restart()
        self._doubted.clear()

    def excuses(self, unit: Unit) -> bool:
        """Judges a unit that has failed. Returns whether that is for want of a right, as the manual says."""
        instance = next((running for running in self._cluster.instances if running.sidecar is unit), None)
        if instance is None or unit.may_fail:
            return False
        if self.may_exit(instance) and not self.has_served(instance):
            return True
        said = unit.process.errors.strip()
        has_lost_application = instance.is_run and unit.process.exit_code == KILLED_APPLICATION
        is_ended = (self.has_served(instance) and not has_lost_application) or REFUSED in said
        self._world.check(
            not is_ended, "ownership", f"{instance} has served or has a right, but exits: {said}"
        )
        return self.may_exit(instance)
