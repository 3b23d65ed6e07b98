"""Releasing a version by a watched change or a canary: docs/guides/changes.md and canaries.md."""

import json
import math
import random
import re
import signal
from collections.abc import Callable
from typing import Any

from ...system.kernel import KERNEL, Process, sleep
from ..application import NO_FLAW, Call, Flaw, Instance
from ..cluster import NotPossible
from ..procedures import carry_out, until
from ..steps import operation
from ..trial import PUSH_S, SERVICES, Trial
from ..world import World
from .experiments import any_flaw, set_flaw
from .services import INSTANCES_MAX, before_leaving

UNDO_S = 15.0  # "a change that fails most calls of an edge is then undone within 15 s"
PUT_BACK_S = 32.0  # an undo or a rollback that makes things worse has been put back by then
LOOK_S = 8.0  # long enough for a call to time out
ENTRIES = ("service-canary", "service-router", "service-splitter", "service-resolver")


class Release(Trial):
    """The subset `old` has the service's instances, and `new` has one of a new version."""

    def __init__(self, world: World, draw: random.Random, services: list[str] = SERVICES) -> None:
        self._releasing = world.notes.setdefault("releasing", set())
        free = [name for name in services if name not in self._releasing]
        if not free or len(world.cluster.instances) > INSTANCES_MAX:
            raise NotPossible
        self.shell = world.cluster.shell(draw)
        super().__init__(world, draw, draw.choice(free))
        self._releasing.add(self.service)
        self.version = world.new_name("r")
        self.flaw = any_flaw(draw) if draw.random() < 0.7 else NO_FLAW
        self.is_routed = False  # the new version may get calls
        self.new: list[Instance] = []

    def entry(self, kind: str, **fields: object) -> str:
        return json.dumps({"Kind": f"service-{kind}", "Name": self.service, **fields})

    def resolver(self, default: str = "old") -> str:
        filters = {"old": f"!= {self.version}", "new": f"== {self.version}", "misspelt": "== rl"}
        subsets = {name: {"Filter": f"Service.Meta.version {it}"} for name, it in filters.items()}
        return self.entry("resolver", DefaultSubset=default, Subsets=subsets)

    def prepare(self) -> None:
        """Writes the resolver, and then starts the new version, which gets no calls yet."""
        self.shell.write_and_tell("resolver.json", self.resolver())
        if not self.shell.run("weft config write resolver.json").exit_code:
            self.deploy()

    def deploy(self) -> None:
        if self.shell.boot:
            self.new.append(self.cluster.deploy(self.shell, self.service, self.version))
            self.world.promises.on_deployed(self.new[0])

    def wait_for_new_version(self) -> None:
        def is_passing() -> bool:
            rows = self.read(f"/v1/health/connect/{self.service}?passing")
            return any(row["Service"]["ID"].startswith(self.new[0].id) for row in rows)

        if not (self.new and self.world.wait_until(is_passing, 15, 1)):
            raise NotPossible
        sleep(PUSH_S)
        if self.is_steady:
            self.world.promises.on_in_service(self.new[0])

    def follow(self, command: Process, success: str) -> str:
        """Waits until the command says that it has changed the routing, and returns the pattern's group."""
        self.is_routed = True
        self.world.wait_until(
            lambda: re.search(success, command.output) or command.exit_code is not None, 90, 0.2
        )
        if not (found := re.search(success, command.output)):
            command.signal(signal.SIGKILL)
            self.world.say(f"    exit {command.exit_code}: {command.errors.strip()}")
            raise NotPossible
        self.on_switch()
        return found[1]

    def await_end(self, path: str, state_of: Callable[[Any], str], running: str) -> str:
        while (row := self.read(path)) and state_of(row) == running:
            sleep(0.5)
        if not row:
            raise NotPossible  # a restore has taken it away
        self.world.journal.detail(json.dumps(row))
        return state_of(row)

    def step_in(self, command: str, *, ends_harm: bool = True) -> None:
        if not self.cluster.run(self.draw, command).exit_code and ends_harm:
            self.end_harm()
            sleep(2 * PUSH_S)

    def on_switch(self) -> None:
        """The flaw may show only later. The old version may go meanwhile, or turn out to be broken."""

        def show_flaw() -> None:
            sleep(self.draw.choice((0, 0, 4)))
            if self.is_running:
                self.harms_until = math.inf
                set_flaw(self.world, self.new[0], self.flaw)

        def lose_old_version() -> None:
            sleep(self.draw.uniform(0, 2))
            is_stopped = self.draw.random() < 0.7
            for instance in self.side("old") if self.is_running else ():
                self.world.promises.strike(instance)
                if is_stopped:
                    instance.application.stop()
                else:
                    set_flaw(self.world, instance, Flaw(500))

        self.switched = KERNEL.now
        if self.flaw != NO_FLAW:
            self.beside(show_flaw)
        if self.draw.random() < (0.2 if self.flaw == NO_FLAW else 0.5):
            self.beside(lose_old_version)

    def clean_up(self) -> None:
        world = self.world
        for instance in self.cluster.instances_of(self.service):
            set_flaw(world, instance, NO_FLAW)
            if not instance.application.is_enabled:
                instance.application.start()
        self._delete_routing()
        for instance in self.side("new") if self.side("old") else ():
            before_leaving(world, instance)
            self.cluster.retire(instance)
        self._releasing.remove(self.service)

    def before_restore(self) -> None:
        super().before_restore()
        self.world.chores.append(self._delete_routing)

    def _delete_routing(self) -> None:
        def is_deleted() -> bool:
            for kind in ENTRIES:
                if row := self.read(f"/v1/config/{kind}/{self.service}"):
                    if row.get("Status", {}).get("Phase") in ("running", "paused"):
                        self.cluster.run(self.draw, f"weft canary rollback {self.service} --force")
                    if self.cluster.run(self.draw, f"weft config delete {kind} {self.service}").exit_code:
                        return False
            return True

        carry_out(self.world, until(is_deleted, f"the routing of {self.service} is deleted"))

    # --- judging ---

    @property
    def witnesses(self) -> list[Instance]:
        return self.side("new")

    def side(self, name: str) -> list[Instance]:
        instances = self.cluster.instances_of(self.service)
        return [it for it in instances if (it.version == self.version) == (name == "new")]

    def is_sound(self, side: str, since: float) -> bool:
        return any(self.world.promises.is_sound(it, since) for it in self.side(side))

    def may_fail(self, call: Call) -> bool:
        sides = ("old", "new") if self.is_routed else ("old",)
        return super().may_fail(call) or not all(self.is_sound(it, call.began) for it in sides)

    def judge(self, outcome: str) -> None:
        """`outcome` is what the operator has just been told of the leader's decision."""
        now = KERNEL.now
        self.world.say(f"# the release of {self.service} is {outcome}")
        during = self.seen(self.switched, now - 3)
        is_back = outcome in ("undone", "rolled-back")
        if (
            outcome in ("good", "promoted")
            and self.was_well
            and self.is_alone
            and self.is_sound("old", self.began)
        ):
            is_harmful = during.failed + during.slow > max(20, during.calls / 10)
            self.check(not is_harmful, f"the release of {self.service} is {outcome}, though {during}")
        if self.is_undisturbed:
            self._judge_speed(is_back)
            since = self.seen(self.switched)
            is_harmless = self.is_sound("new", self.switched) and since.failed + since.slow == 0
            self.check(not (is_back and is_harmless and not self.harms_until), f"{outcome}, though {since}")
        if is_back:
            self.end_harm()
            self._judge_way_back()

    def _judge_speed(self, is_back: bool) -> None:
        first = next((it.ended for it in self.calls(self.switched) if it.status != 200), math.inf)
        seen = self.seen(first, first + UNDO_S)
        is_late = KERNEL.now > first + UNDO_S + PUSH_S or not is_back
        self.check(
            not (is_late and seen.failed > 50 and seen.failed_share > 0.6), f"not ended, though {seen}"
        )

    def _judge_way_back(self) -> None:
        """An automatic step leaves callers no worse off for long, as long as the new version is there."""
        taken = KERNEL.now
        before = self.seen(max(self.switched, taken - 5), taken - 1)

        def is_worse_at(time: float) -> bool:
            if not (self.is_steady and self.is_sound("new", self.switched + 1)):
                return False
            sleep(time + LOOK_S - KERNEL.now)
            if any(call.reached in self.new for call in self.calls(time)):
                return False  # the routing is as before the step; the old version may have broken just then
            after = self.seen(time)
            return min(before.calls, after.calls) > 20 and after.failed_share > before.failed_share + 0.3

        if (
            self.is_alone
            and not self.is_sound("old", self.began)
            and is_worse_at(taken)
            and is_worse_at(taken + PUT_BACK_S)
        ):
            text = f"before the leader's step {before}, but now {self.seen(taken + PUT_BACK_S)}"
            self.check(not (self.is_steady and self.is_sound("new", self.switched + 1)), text)


def _any_routing(release: Release) -> tuple[str, bool]:
    """Draws an entry that sends calls to the new version, and says whether it has a mistake."""
    draw = release.draw
    mistake = draw.choice((None, None, None, None, "subset", "timeout"))
    subset = "misspelt" if mistake == "subset" else "new"
    weight = draw.choice((50, 90))
    splits = [{"Weight": weight, "ServiceSubset": subset}, {"Weight": 100 - weight, "ServiceSubset": "old"}]
    destination = {"ServiceSubset": subset, "RequestTimeout": "1ms" if mistake == "timeout" else "10s"}
    destination |= draw.choice(({}, {"NumRetries": 2, "RetryOn": ["5xx"]}))
    route = {"Match": {"HTTP": {"PathPrefix": "/work"}}, "Destination": destination}
    router = release.entry("router", Routes=[route])
    entries = (router, release.resolver(subset), release.entry("splitter", Splits=splits))
    return router if mistake == "timeout" else draw.choice(entries), bool(mistake)


@operation()
def apply_with_watch(world: World, draw: random.Random) -> None:
    """Afterwards, the operator may undo the change himself."""
    release = Release(world, draw)

    def procedure() -> None:
        release.wait_for_new_version()
        entry, has_mistake = _any_routing(release)
        host, folder = release.cluster.shell(draw), release.version
        host.write_and_tell(f"{folder}/entry.json", entry)
        if has_mistake:
            release.harms_until = math.inf
        flags = f"--watch 12s --accept drift{draw.choice(('', ' --strict'))}"  # see `prepare`
        command = host.begin(f"weft apply {folder} {flags}")
        number = release.follow(command, r"Applied as change (\d+)")
        watch = release.await_end(
            f"/v1/mesh/change/{number}", lambda row: (row["Watch"] or {}).get("Outcome", ""), "watching"
        )
        release.judge(watch)
        if watch != "undone" and draw.random() < 0.5:
            release.step_in(f"weft config undo {number} --force")

    release.prepare()
    release.conduct(procedure)


@operation()
def canary(world: World, draw: random.Random) -> None:
    """The operator may step in while it runs."""
    release = Release(world, draw)
    service = release.service

    def phase(row: dict) -> str:
        return row["Status"]["Phase"]

    def procedure() -> None:
        release.wait_for_new_version()
        flags = (
            f"--steps {draw.choice(('50,100', '20,60,100'))} --interval 4s --min-requests 15 --patience 30s"
        )
        flags += draw.choice(("", f" --stop-if '{service} error-rate>10%'"))
        command = release.cluster.shell(draw).begin(f"weft canary start {service} --to new {flags}")
        release.follow(command, "(Started) a canary")
        if action := draw.choice(("", "", "", "", "", "abort", "promote")):
            sleep(draw.uniform(0, 8))
            release.step_in(f"weft canary {action} {service}", ends_harm=action == "abort")
        outcome = release.await_end(f"/v1/config/service-canary/{service}", phase, "running")
        if not action:
            release.judge(outcome)
        if outcome == "promoted" and draw.random() < 0.3:
            release.step_in(f"weft canary rollback {service} --only new")

    release.prepare()
    release.conduct(procedure)
