"""A `Picker` with calls that take no time but what a test says."""

import random
from collections import Counter
from dataclasses import dataclass, field, replace

from sidecar.config.traffic import NO_LOCALITY, EjectionPolicy, Locality, Target
from sidecar.policy.failures import blameless_verdict
from sidecar.policy.instance_health import InstanceHealth
from sidecar.policy.picker import Picker
from sidecar.policy.results import Result, Verdict
from weft.identity.spiffe import SpiffeId
from weft.kernel.outcomes import NO_GRPC_STATUS

TARGET = Target("t", "orders", SpiffeId("dc1.weft", "dc1", "orders"))


@dataclass(eq=False)
class Host:
    key: str
    share: int = 1
    weight: int = 1
    active: int = 0
    health: InstanceHealth = field(default_factory=InstanceHealth)
    joined_at: float = float("inf")
    locality: Locality = NO_LOCALITY
    opened: int = 0
    is_full: bool = False
    has_queue: bool = False
    is_app_down: bool = False
    seems_reachable: bool = True


class Hosts:
    """Instances are named by one letter each."""

    def __init__(self, names="abcd", here=NO_LOCALITY, ejection=None, seed=0, **target):
        self.all = {name: Host(name) for name in names}
        self.rng = random.Random(seed)
        self.now = 100.0
        self._ticked_at = self.now
        self._open_calls = []
        self.picker = Picker(self.rng.random, lambda: None)
        target = replace(TARGET, ejection=EjectionPolicy(**ejection or {}), **target)
        self.picker.configure(list(self.all.values()), target, here, self.now)

    def __getitem__(self, name):
        return self.all[name].health

    def record(self, names, status, seconds=0.0, user=None, open_before=0):
        """Each named instance ends a call with `status`. 0 means that the connection was lost."""
        verdict = Verdict.GOOD if status == 200 else Verdict.FAILURE
        if 400 <= status < 500:
            verdict = blameless_verdict(NO_GRPC_STATUS, status)
        for name in names:
            self.now += 0.001
            result = Result(verdict, self.now - seconds, self.now, open_before, user, status)
            self.picker.record(self.all[name], result)

    def serve(self, names, seconds=0.0):
        self.record(names, 200, seconds)

    def fail(self, names, status=500):
        self.record(names, status)

    def break_down(self, name, peer="d", times=5):
        for _ in range(times):
            self.fail(name)
            self.serve(peer)

    def wait(self, seconds):
        self.now += seconds
        while self._ticked_at + 1 <= self.now:
            self._ticked_at += 1
            self.picker.tick(self._ticked_at)

    def pick(self, user=None):
        return self.picker.pick(user, self.now).key

    def traffic(self, status_at, seconds, per_second=20):
        """Sends calls one by one, and counts them by instance. `status_at` maps an instance to its answer."""
        calls = Counter()
        for _ in range(round(seconds * per_second)):
            name = self.pick()
            calls[name] += 1
            self.record(name, status_at(name))
            self.wait(1 / per_second)
        return calls

    def slow_traffic(self, answer, seconds, per_second=20, users=(None,)):
        """Sends calls that overlap, and counts them by instance. `answer` gives a status and its wait."""
        calls = Counter()
        for _ in range(round(seconds * per_second)):
            user = self.rng.choice(users)
            host = self.picker.pick(user, self.now)
            status, wait_s = answer(host.key)
            calls[host.key] += 1
            self._open_calls.append((self.now + wait_s, host, status, wait_s, user, host.active))
            host.active += 1
            self.wait(1 / per_second)
            self._end_calls()
        return calls

    def _end_calls(self):
        for call in [call for call in self._open_calls if call[0] <= self.now]:
            self._open_calls.remove(call)
            _, host, *result = call
            host.active -= 1
            self.record([host.key], *result)

    def live(self, can_fail_over=False):
        self.picker.failover = [Hosts("z").picker] if can_fail_over else []
        self.picker.refresh(self.now)
        return "".join(host.key for host in self.picker.live)

    @property
    def ejected(self):
        return "".join(name for name in self.all if self[name].state == "ejected")


def broken(name, status=500):
    """For `Hosts.traffic`: this instance answers with `status`, and all others with 200."""
    return lambda called: status if called == name else 200


def working(_name):
    return 200
