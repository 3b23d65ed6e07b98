"""A canary of a version, with the deploys in any order: docs/guides/canaries.md."""

import random

from ...system.kernel import KERNEL, sleep
from ..application import NO_FLAW, Call, Instance
from ..cluster import NotPossible
from ..steps import operation
from ..trial import PUSH_S, Trial
from ..world import World
from .releases import LOOK_S, Release
from .services import before_leaving


class VersionRelease(Release):
    def may_fail(self, call: Call) -> bool:
        """Either version stands in for the other, so only a flaw excuses a call."""
        is_flawed = self.flaw != NO_FLAW and not self.is_sound("old", call.began)
        return Trial.may_fail(self, call) or is_flawed

    def start(self) -> None:
        steps = self.draw.choice(("50,100", "20,60,100"))
        flags = f"--version {self.version} --steps {steps} --interval 4s --min-requests 15 --patience 30s"
        if self.cluster.run(self.draw, f"weft canary start {self.service} {flags}").exit_code:
            raise NotPossible

    def retire(self, instances: list[Instance]) -> None:
        for instance in instances:
            before_leaving(self.world, instance)
            self.cluster.retire(instance)

    def is_quiet(self, *needed: Instance) -> bool:
        """Whether nothing but the release has happened, so that the callers' routing is known."""
        are_sound = all(self.world.promises.is_sound(it, KERNEL.now) for it in needed)
        return bool(needed) and are_sound and self.is_steady and self.is_alone and self.world.is_calm

    def reached(self) -> set[Instance]:
        """The instances that answer calls in the next seconds."""
        sleep(PUSH_S)
        began = KERNEL.now
        sleep(LOOK_S)
        return {call.reached for call in self.calls(began) if call.began >= began and call.status == 200}

    def judge_aftermath(self, outcome: str) -> None:
        """The losers get no calls, a later version does, and no routing outlasts them."""
        won, lost = ("new", "old") if outcome == "promoted" else ("old", "new")
        winners, losers = self.side(won), self.side(lost)
        reached = self.reached()
        if self.is_quiet(*winners) and not (won == "new" and self.flaw != NO_FLAW):
            self.check(reached.isdisjoint(losers), f"{self.service} is {outcome}, but its losers get calls")
        if not (winners and self.is_quiet(*winners)):
            return
        self.retire(losers)
        sleep(15)
        chain = self.read(f"/v1/discovery-chain/{self.service}")
        if self.is_quiet(*winners):
            self.check(chain["Chain"]["Default"], f"the canary of {self.service} has left routing behind")


@operation()
def version_canary(world: World, draw: random.Random) -> None:
    release = VersionRelease(world, draw)
    service = release.service

    def procedure() -> None:
        first, second = draw.sample((release.start, release.deploy), 2)
        first()
        sleep(draw.choice((0, 3, 12)))
        second()
        release.wait_for_new_version()
        release.is_routed = True
        release.on_switch()
        if early := draw.choice(("", "", "", "", "old", "new")):  # the deploy goes on without waiting
            sleep(draw.uniform(0, 8))
            if release.is_quiet(*release.side("new" if early == "old" else "old")):
                release.retire(release.side(early))
        path = f"/v1/config/service-canary/{service}"
        outcome = release.await_end(path, lambda row: row["Status"]["Phase"], "running")
        if not early:
            release.judge(outcome)
        if outcome in ("promoted", "rolled-back"):
            release.judge_aftermath(outcome)

    release.conduct(procedure)
