"""Draws the scene of a seed. Servers are slow and rates are low, because each call costs real CPU time."""

import math
import random
from dataclasses import replace
from enum import StrEnum
from functools import partial
from typing import Any, NamedTuple

from sidecar.config.snapshot import Protocol
from tests.traffic.generator.calls import MEAN_COST_MAX_S, Traffic, log_uniform
from tests.traffic.generator.events import Events
from tests.traffic.generator.scene import (
    HASH_POLICIES,
    PLAIN_POLICIES,
    Action,
    CallKind,
    Noise,
    Scene,
    SceneKind,
    ServerKind,
    Service,
)
from tests.traffic.generator.server_codecs import NOT_FOUND_404

CALLS_MAX = 300  # without bursts and held calls; a scene that would need more gets less load
INCIDENT_S = 15.0  # events begin so close together that what a sidecar learns from one meets the next

MENDED_SHARE = 0.25  # of the scenes with a bad instance; in the others it stays bad
MEMORY_S = 60.0  # a disturbance must be forgotten so long after its end
OBSERVED_S = 40.0  # the time after that in which shares and failures are compared

BRISK_S = 60.0
BRISK_CALLS = 200, 800
HASHED_USERS = 1, 2, 4, 8, 30, 5000, 5000  # a key may be a tenant or a caller's address, so there may be few
REJECTIONS = 400, 401, 403, 403, NOT_FOUND_404

# A fifth must be within reach. A freeze may stay unknown for 10 s, and errors for five calls of each caller.
# The fault lasts for ten times as much, which leaves as many failures again for trying the instance.
LASTING_FAULT_S = 100.0
LASTING_FAULT_CALLS = 50  # that round robin gives the bad instance, for each caller

# For each kind of scene with one bad instance, what may happen to that instance. STOP goes unnoticed.
_VISIBLE_FAULTS = Action.FAIL, Action.FAIL_SLOWLY, Action.RAISE, Action.FREEZE
_FAULTS = {
    SceneKind.ERRORS: (Action.FAIL, Action.LOSE_ROUTES, Action.RAISE),
    SceneKind.SLOW_ERRORS: (Action.FAIL_SLOWLY,),
    SceneKind.FLAKY: (Action.FAIL_SOME,),
    SceneKind.WRONG_ANSWERS: (Action.ANSWER_WRONGLY,),
    SceneKind.FROZEN: (Action.FREEZE, Action.FREEZE, Action.STOP),
    SceneKind.SLOW_INSTANCE: (Action.SLOW_DOWN,),
    SceneKind.NOISE: _VISIBLE_FAULTS,
    SceneKind.MANY_CALLERS: _VISIBLE_FAULTS,
}


class Disturbance(StrEnum):
    ERRORS = "errors"
    FREEZE = "freeze"
    SLOWNESS = "slowness"
    BURST = "burst"
    HANG_UP = "hang-up"
    DEPLOY = "deploy"


class DisturbedPair(NamedTuple):
    """Two scenes that have the same calls from `forgotten_at_s` on."""

    calm: Scene
    disturbed: Scene
    forgotten_at_s: float


def kind_of(seed: int) -> SceneKind:
    """The kinds take turns, so that each range of seeds has about as many of each."""
    return list(SceneKind)[seed % len(SceneKind)]


def draw_scene(seed: int) -> Scene:
    rng = random.Random(seed)
    kind = kind_of(seed)
    service = _draw_service(rng)
    if kind in _OWN_DRAWS:
        return _OWN_DRAWS[kind](seed, rng, service)
    if kind not in _FAULTS:
        return _draw_any_events(seed, rng, service, kind)
    noise = rng.choice(list(Noise)) if kind is SceneKind.NOISE else None
    traffic, events, is_lasting = _draw_bad_instance(rng, service, kind, noise)
    if noise:
        events.words.append(traffic.add_noise(noise, traffic.count))
    return traffic.scene(seed, kind, events, is_lasting)


def draw_noisy_pair(seed: int, noise: Noise) -> tuple[Scene, Scene]:
    """Returns a scene with a bad instance, and the same with as many calls again of noise."""
    rng = random.Random(f"noise {seed}")
    traffic, events, is_lasting = _draw_bad_instance(rng, _draw_service(rng), SceneKind.NOISE, noise)
    quiet = traffic.scene(seed, SceneKind.NOISE, events, is_lasting)
    events.words.append(traffic.add_noise(noise, traffic.count))
    return quiet, traffic.scene(seed, SceneKind.NOISE, events, is_lasting)


def draw_disturbed_pair(seed: int, disturbance: Disturbance) -> DisturbedPair:
    """Draws steady traffic that goes on for over a minute after the disturbance has ended."""
    rng = random.Random(f"disturbance {seed}")
    service = replace(_without_tcp(_draw_service(rng)), instances=rng.choice((2, 3)))
    at_s = rng.uniform(2, 6)
    for_s = rng.uniform(5, 20)
    events = Events(rng, service.instances)
    match disturbance:
        case Disturbance.ERRORS:
            events.errors(at_s, for_s, rng.choice((Action.FAIL, Action.FAIL_SLOWLY, Action.LOSE_ROUTES)))
        case Disturbance.FREEZE:
            events.freeze(at_s, for_s)
        case Disturbance.SLOWNESS:
            events.slow_down(at_s, for_s)
        case Disturbance.DEPLOY:
            events.deploy(at_s)
    end_s = max((step.at_s for step in events.steps), default=at_s + for_s)
    forgotten_at_s = end_s + MEMORY_S
    duration_s = forgotten_at_s + OBSERVED_S
    load = rng.uniform(0.2, 0.6)
    traffic = Traffic(rng, service, duration_s, rng.choice((1, 2)), CALLS_MAX, load, is_plain=True)
    # A queue shows what it remembers only when it fills again.
    traffic.add_burst(forgotten_at_s + OBSERVED_S / 2, count=8 * service.instances, for_s=0)
    calm = traffic.scene(seed, SceneKind.NOTHING, Events(rng, service.instances), is_lasting=False)
    if disturbance is Disturbance.BURST:
        events.words.append(traffic.add_burst(at_s, count=rng.randint(30, 80), for_s=2))
    elif disturbance is Disturbance.HANG_UP:
        # They come at once, so that some hang up while they wait in a queue.
        events.words.append(traffic.add_noise(Noise.HANG_UPS, 30, from_s=at_s, to_s=at_s + 0.5))
    disturbed = traffic.scene(seed, SceneKind.MIXED, events, is_lasting=False)
    return DisturbedPair(calm, disturbed, forgotten_at_s)


def with_request_limit(scene: Scene) -> Scene:
    """Sets MaxInboundRequests as its guide says: what an instance works on at once, and its long polls."""
    polls = [it for it in scene.calls if it.kind is CallKind.POLL]
    open_polls = (
        sum(it.at_s <= poll.at_s < it.at_s + min(it.hold_s, it.deadline_s) for it in polls) for poll in polls
    )
    per_instance = math.ceil(max(open_polls, default=0) / scene.service.instances)
    return replace(scene, requests_max=scene.service.slots + per_instance)


def _draw_service(rng: random.Random) -> Service:
    kind = rng.choice(list(ServerKind))
    protocol = rng.choices((Protocol.HTTP, Protocol.GRPC, Protocol.HTTP2, Protocol.TCP), (9, 7, 2, 2))[0]
    is_slow_to_accept = kind in (ServerKind.THREAD, ServerKind.POOL)
    return Service(
        instances=rng.choice((1, 2, 2, 2, 3, 3, 3, 4, 4, 5, 6, 7, 8)),
        kind=kind,
        protocol=protocol,
        is_declared=rng.random() < 0.5,
        workers=rng.randint(2, 4) if kind in (ServerKind.POOL, ServerKind.SHEDDING) else 1,
        blocking_share=rng.choice((1.0, 0.5, 0.2, 0.02)) if kind is ServerKind.LOOP else 1.0,
        # The defaults of Python's socketserver, of Rust, of gunicorn and of Node.
        backlog=rng.choice((5, 128, 2048)) if is_slow_to_accept else 511,
        error_status=rng.choice((500, 503)),
        flaky_share=rng.uniform(0.15, 0.6),
        error_wait_s=log_uniform(rng, 0.1, 2),
    )


def _without_tcp(service: Service) -> Service:
    return replace(service, protocol=Protocol.HTTP) if service.protocol is Protocol.TCP else service


def _draw_any_events(seed: int, rng: random.Random, service: Service, kind: SceneKind) -> Scene:
    match kind:
        case SceneKind.NOTHING:
            load = rng.uniform(0.05, 0.9)
            names = []
        case SceneKind.DEPLOY:
            load = rng.uniform(0.05, 0.7)
            names = rng.sample(("deploy", "deploy", "deploy", "restart", "crash"), rng.choice((1, 1, 2)))
        case SceneKind.OVERLOAD:
            names = ["burst"] * rng.choice((0, 1, 1, 2))
            load = rng.uniform(0.2, 1.0) if names else rng.uniform(1.0, 3.0)
        case _:
            load = rng.uniform(0.05, 1.2)
            choices = "restart", "deploy", "freeze", "crash", "errors", "path", "burst", "hang-ups"
            names = rng.sample(choices, rng.choice((2, 3)))
    duration_s = rng.uniform(40, 50 if load > 1.3 else 90)
    needed = load * service.capacity / MEAN_COST_MAX_S * duration_s
    count = min(CALLS_MAX, max(needed, log_uniform(rng, 60, 250)))
    traffic = Traffic(rng, service, duration_s, rng.choice((1, 2)), count, load)
    events = Events(rng, service.instances)
    first_s = rng.uniform(0, 0.3 * duration_s)
    for name in names:
        at_s = first_s + rng.uniform(0, INCIDENT_S)
        if name == "burst":
            events.words.append(traffic.add_burst(at_s, rng.randint(30, 160), rng.choice((0, 2, 6))))
        elif name == "hang-ups":
            events.words.append(traffic.add_noise(Noise.HANG_UPS, rng.randint(8, 40), from_s=at_s))
        elif name == "path":
            events.words.append(traffic.add_broken_path(at_s))
        elif not events.has_instance_left:
            continue
        elif name == "deploy":
            events.deploy(at_s)
        elif name == "restart":
            events.restart(at_s)
        elif name == "crash":
            events.crash(at_s)
        else:
            (events.freeze if name == "freeze" else events.errors)(at_s, log_uniform(rng, 2, 40))
    return traffic.scene(seed, kind, events, is_lasting=False)


def _draw_crashing_requests(seed: int, rng: random.Random, service: Service) -> Scene:
    service = replace(service, instances=rng.randint(2, 5))
    traffic = Traffic(rng, service, 50, rng.choice((1, 2)), 200, rng.uniform(0.05, 0.5))
    events = Events(rng, service.instances)
    events.words.append(traffic.add_crashing_requests(rng.randint(1, 4)))
    return traffic.scene(seed, SceneKind.CRASHING_REQUEST, events, is_lasting=False)


def _draw_bad_instance(
    rng: random.Random, service: Service, kind: SceneKind, noise: Noise | None
) -> tuple[Traffic, Events, bool]:
    """Returns the traffic without noise, the fault, and whether that lasts."""
    if kind not in (SceneKind.FROZEN, SceneKind.WRONG_ANSWERS):
        service = _without_tcp(service)  # an error in a stream of bytes is a wrong answer
    if noise is Noise.POLLS and not service.can_hold_calls:
        service = replace(service, kind=ServerKind.LOOP, workers=1)
    if kind is SceneKind.MANY_CALLERS:
        instances = rng.choice((2, 3))
        callers = rng.choice((4, 4, 6, 6, 8, 12, 20))
    elif kind is SceneKind.NOISE:
        instances = rng.choice((2, 3, 4))
        callers = 1
    else:
        instances = min(max(service.instances, 2), 6)
        callers = rng.choice((1, 2)) if instances <= 3 else 1
    service = replace(service, instances=instances)
    at_s = rng.uniform(0, 15)
    duration_s = at_s + LASTING_FAULT_S
    count = min(CALLS_MAX, LASTING_FAULT_CALLS * instances * callers) * duration_s / LASTING_FAULT_S
    load_of_rest = rng.uniform(0.02, 0.2 if service.kind is ServerKind.SHEDDING else 0.6)
    if noise is Noise.HANG_UPS:
        load_of_rest /= 2  # they cost work too
    load = load_of_rest * (1 - 1 / instances)
    traffic = Traffic(rng, service, duration_s, callers, count, load, is_plain=noise is not None)
    events = Events(rng, instances)
    return traffic, events, _add_fault(rng, events, rng.choice(_FAULTS[kind]), at_s)


def _add_fault(rng: random.Random, events: Events, fault: Action, at_s: float) -> bool:
    """Returns whether it lasts."""
    is_lasting = fault is Action.STOP or rng.random() >= MENDED_SHARE
    for_s = math.inf if is_lasting else rng.uniform(10, 60)
    match fault:
        case Action.SLOW_DOWN:
            events.slow_down(at_s, for_s)
        case Action.FREEZE:
            events.freeze(at_s, for_s)
        case Action.STOP:
            events.crash(at_s, is_noticed=False)
        case _:
            events.errors(at_s, for_s, fault)
    return is_lasting


def _roomy(rng: random.Random, service: Service, **fields: Any) -> Service:
    """Mostly two instances, of servers that wait for a database. So uneven shares do not overload them."""
    fields = {"instances": rng.choice((2, 2, 2, 3, 3, 4)), "error_wait_s": rng.uniform(0.2, 8), **fields}
    roomy = replace(service, kind=ServerKind.LOOP, workers=1, blocking_share=0.002, backlog=511)
    return replace(_without_tcp(roomy), **fields)


def _brisk_traffic(rng: random.Random, service: Service, mean_cost_s: float) -> Traffic:
    """A minute of 3 to 13 calls a second. The more there are, the sooner a sidecar forgets."""
    count = log_uniform(rng, *BRISK_CALLS)
    return Traffic(rng, service, BRISK_S, 1, count, load=0, is_plain=True, mean_cost_s=mean_cost_s)


def _draw_named_policy(seed: int, rng: random.Random, service: Service) -> Scene:
    kind = kind_of(seed)
    is_hashed = kind is SceneKind.HASHED_USERS
    policy = rng.choice(HASH_POLICIES if is_hashed else PLAIN_POLICIES)
    service = _roomy(rng, service, policy=policy, choice_count=rng.choice((2, 3)))
    traffic = _brisk_traffic(rng, service, log_uniform(rng, 0.02, 0.5))
    if is_hashed:
        traffic.deal_to_hashed_users(rng.choice(HASHED_USERS), share=rng.choice((0.7, 1.0, 1.0)))
    events = Events(rng, service.instances)
    fault = rng.choice((*_VISIBLE_FAULTS, Action.FAIL_SLOWLY, Action.FAIL_SLOWLY, Action.FAIL_SLOWLY))
    return traffic.scene(seed, kind, events, _add_fault(rng, events, fault, rng.uniform(0, 8)))


def _draw_unlucky_users(seed: int, rng: random.Random, service: Service) -> Scene:
    service = _roomy(rng, service, policy=rng.choice(HASH_POLICIES))
    mean_cost_s = log_uniform(rng, 0.05, 8)
    traffic = Traffic(rng, service, BRISK_S, 1, 150, load=0, is_plain=True, mean_cost_s=mean_cost_s)
    users = rng.choice((4, 10, 30))
    traffic.deal_to_hashed_users(users, share=1)
    events = Events(rng, service.instances)
    noise = rng.choice((Noise.BROKEN_PAGE, Noise.BROKEN_PAGE, Noise.THROTTLED, Noise.POLLS))
    for user in rng.sample(range(users + 2), rng.randint(1, 3)):  # the last two make no other calls
        events.words.append(traffic.add_unlucky_user(user, noise, rng.randint(15, 50)))
    return traffic.scene(seed, SceneKind.UNLUCKY_USERS, events, is_lasting=False)


def _draw_rightful_4xx(seed: int, rng: random.Random, service: Service) -> Scene:
    service = _roomy(rng, service)
    traffic = _brisk_traffic(rng, service, log_uniform(rng, 0.02, 0.5))
    events = Events(rng, service.instances)
    fault = rng.choice((Action.ADMIT_ALL, Action.ADMIT_ALL, Action.ADMIT_ALL, Action.REJECT_ALL))
    share = rng.uniform(0.2, 0.9) if fault is Action.ADMIT_ALL else rng.uniform(0, 0.2)
    status = rng.choice(REJECTIONS)
    traffic.mark(share, due_status=status)
    events.words.append(f"{share:.0%} of the calls deserve {abs(status)}")
    events.errors(rng.uniform(0, 8), how=fault)
    return traffic.scene(seed, SceneKind.RIGHTFUL_4XX, events, is_lasting=False)


def _draw_mistakes(seed: int, rng: random.Random, service: Service) -> Scene:
    status = rng.choice((None, rng.choice(REJECTIONS)))
    service = _roomy(rng, service, protocol=service.protocol if status else Protocol.HTTP)
    service = _without_tcp(service)
    traffic = Traffic(rng, service, BRISK_S, 1, 250, load=0, is_plain=True, mean_cost_s=0.02)
    events = Events(rng, service.instances)
    for at_s in range(0, 45, 15):
        for_s = rng.choice((0.05, 0.05, 3))
        events.words.append(traffic.add_mistakes(at_s + rng.uniform(0, 5), rng.randint(4, 20), for_s, status))
    return traffic.scene(seed, SceneKind.MISTAKES, events, is_lasting=False)


def _draw_long_calls(seed: int, rng: random.Random, service: Service) -> Scene:
    service = _roomy(rng, service, fails_late=rng.random() < 0.7, flaky_share=rng.uniform(0.3, 0.6))
    traffic = Traffic(rng, service, BRISK_S, 1, 500, load=0, is_plain=True, mean_cost_s=rng.uniform(2, 8))
    events = Events(rng, service.instances)
    fault = rng.choice((Action.FAIL_SOME, Action.FAIL_SOME, Action.FAIL_SOME, Action.FAIL))
    events.errors(rng.uniform(0, 8), how=fault)
    return traffic.scene(seed, SceneKind.LONG_CALLS, events, is_lasting=True)


def _draw_subsets(seed: int, rng: random.Random, service: Service) -> Scene:
    testers = rng.choice((1, 1, 2))
    service = _roomy(
        rng,
        service,
        instances=testers + rng.choice((1, 2, 3)),
        testers=testers,
        fails_over=rng.random() < 0.7,
        policy=rng.choice(("", "", *PLAIN_POLICIES)),
    )
    traffic = Traffic(rng, service, BRISK_S, 1, 250, load=0, is_plain=True, mean_cost_s=0.2)
    traffic.mark(rng.uniform(0.1, 0.5), is_tester=True)
    events = Events(rng, service.instances)
    at_s = rng.uniform(0, 8)
    if service.fails_over and rng.random() < 0.4:
        rng.choice((events.deploy, events.crash, events.freeze))(at_s)
    else:
        _add_fault(rng, events, rng.choice((Action.FAIL, Action.FAIL_SLOWLY)), at_s)
    return traffic.scene(seed, SceneKind.SUBSETS, events, is_lasting=False)


def _draw_tcp(seed: int, rng: random.Random, service: Service) -> Scene:
    policy = rng.choice(("", *PLAIN_POLICIES, *HASH_POLICIES))
    service = _roomy(rng, service, protocol=Protocol.TCP, policy=policy)
    traffic = Traffic(rng, service, BRISK_S, 3, 200, load=0, mean_cost_s=log_uniform(rng, 0.05, 4))
    events = Events(rng, service.instances)
    unnoticed_crash = partial(events.crash, is_noticed=False)
    rng.choice((events.deploy, events.restart, events.crash, unnoticed_crash))(rng.uniform(0, 20))
    return traffic.scene(seed, SceneKind.TCP, events, is_lasting=False)


_OWN_DRAWS = {
    SceneKind.CRASHING_REQUEST: _draw_crashing_requests,
    SceneKind.NAMED_POLICY: _draw_named_policy,
    SceneKind.HASHED_USERS: _draw_named_policy,
    SceneKind.UNLUCKY_USERS: _draw_unlucky_users,
    SceneKind.RIGHTFUL_4XX: _draw_rightful_4xx,
    SceneKind.MISTAKES: _draw_mistakes,
    SceneKind.LONG_CALLS: _draw_long_calls,
    SceneKind.SUBSETS: _draw_subsets,
    SceneKind.TCP: _draw_tcp,
}
