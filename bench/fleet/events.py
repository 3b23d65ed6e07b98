"""What happens to a fleet. Each event returns its times in seconds. Its docstring is its row's title."""

import asyncio
import json
import random
import time

from .agent import Agent
from .canaries import bad_canary, good_canary
from .fleet import POPULAR, Fleet, Json, each, until
from .sidecar import Sidecar

IDLE_S = 20.0
OVERLOAD_S = 40.0
_DENIED = "svc-0000"
_TARGET = f"target/{POPULAR}.default.default.dc1"


async def idle(_: Fleet) -> Json:
    """Nothing changes"""
    await asyncio.sleep(IDLE_S)
    return {}


async def flap(fleet: Fleet) -> Json:
    """A popular instance fails and returns"""
    one = fleet.popular[-1]
    return {
        "out": await until(fleet.callers, lambda caller: not caller.uses(one), one.set_health("critical")),
        "back": await until(fleet.callers, lambda caller: caller.uses(one), one.set_health("passing")),
    }


async def deploy(fleet: Fleet) -> Json:
    """Ten popular instances restart, one a second"""
    batch = fleet.popular[: min(10, len(fleet.popular) // 2)]

    async def restart(delay_s: int, sidecar: Sidecar) -> None:
        await asyncio.sleep(delay_s)
        await sidecar.restart()

    restarts = asyncio.gather(*(restart(*numbered_sidecar) for numbered_sidecar in enumerate(batch)))
    await asyncio.sleep(len(batch) / 2)
    times = await _deny_and_revoke(fleet, batch)
    await restarts
    return times | {"settled": await until(fleet.callers, lambda caller: all(map(caller.uses, batch)))}


async def deny(fleet: Fleet) -> Json:
    """An intention turns to deny, and an instance is revoked"""
    return await _deny_and_revoke(fleet, [])


async def _deny_and_revoke(fleet: Fleet, away: list[Sidecar]) -> Json:
    """Both at once. A revocation matters to those that the instance calls, and to those that call it."""
    victim = fleet.callers[-1]
    steady = [sidecar for sidecar in fleet.sidecars[:-1] if sidecar not in away]
    own = victim.service
    rules = fleet.intentions(POPULAR, denied=_DENIED)
    partners = [
        sidecar
        for sidecar in steady
        if sidecar.service.name in own.calls or own.name in sidecar.service.calls
    ]
    called = [sidecar for sidecar in steady if sidecar.service.name == POPULAR]
    deny_s, revocation_s = await asyncio.gather(
        until(called, lambda sidecar: sidecar.has("intentions", _DENIED), fleet.cluster.ask("config", rules)),
        until(partners, lambda partner: partner.has("revocations", victim.serial), victim.stop()),
    )
    await fleet.cluster.ask("config", fleet.intentions(POPULAR))
    await victim.register()
    await victim.start(fleet.tasks)
    return {"deny": deny_s, "revocation": revocation_s}


async def apply(fleet: Fleet) -> Json:
    """`weft apply` changes every service"""
    (folder := fleet.cluster.folder / "entries").mkdir(exist_ok=True)
    timeout = f"{random.randrange(6000, 60_000)}ms"
    old = {caller.versions[_TARGET] for caller in fleet.callers}
    for name in fleet.services:
        entry = {"Kind": "service-resolver", "Name": name, "ConnectTimeout": timeout}
        (folder / f"{name}.json").write_text(json.dumps(entry))
    applying = fleet.cluster.command("apply", str(folder))
    return {
        "everywhere": await until(fleet.callers, lambda caller: caller.versions[_TARGET] not in old, applying)
    }


async def rotate(fleet: Fleet) -> Json:
    """The root is rotated"""
    old = fleet.sidecars[0].root
    return {
        "signing": await until(
            fleet.sidecars, lambda sidecar: sidecar.root != old, fleet.cluster.command("ca", "rotate")
        ),
        "renewed": await until(fleet.sidecars, lambda sidecar: sidecar.signed_by != old),
    }


async def kill_leader(fleet: Fleet) -> Json:
    """The leader dies"""
    fleet.cluster.kill(await fleet.cluster.leader())
    return await _reconnected(fleet)


async def cold_start(fleet: Fleet) -> Json:
    """All servers are killed and start"""
    for number in list(fleet.cluster.alive):
        fleet.cluster.kill(number)
    fleet.cluster.revive()
    return await _reconnected(fleet)


async def revive(fleet: Fleet) -> Json:
    """The dead server returns"""

    def has_half_a_share(server: str) -> bool:
        return 2 * sum(sidecar.server == server for sidecar in fleet.sidecars) * len(servers) >= len(
            fleet.sidecars
        )

    fleet.cluster.revive()
    servers = fleet.cluster.told["grpc"]
    return {"half its share": await until(servers, has_half_a_share)}


async def _reconnected(fleet: Fleet) -> Json:
    back_s = await until(
        fleet.sidecars, lambda sidecar: sidecar.server and sidecar.agent.leased.is_set(), asyncio.sleep(2)
    )
    await asyncio.sleep(3)  # a verdict may be on its way
    return {"reconnected": back_s}


async def kill_rack(fleet: Fleet) -> Json:
    """A tenth of the agents die"""
    return await _found_dead(fleet, fleet.agents[-len(fleet.agents) // 10 :])


async def kill_agent(fleet: Fleet) -> Json:
    """One agent dies"""
    return await _found_dead(fleet, fleet.agents[-1:])


async def _found_dead(fleet: Fleet, agents: list[Agent]) -> Json:
    for agent in agents:
        agent.kill()
        fleet.killed.add(agent.node)
    found_s = await until(agents, lambda agent: agent.node in fleet.critical)
    await each(agents, lambda agent: agent.start(fleet.tasks))
    await until(agents, lambda agent: agent.node not in fleet.critical)
    return {"found dead": found_s}


async def overload(fleet: Fleet) -> Json:
    """Overload, while an agent dies"""
    ends = time.monotonic() + OVERLOAD_S
    one = fleet.popular[-1]

    async def churn(sidecar: Sidecar) -> None:
        while time.monotonic() < ends:
            for status in ("critical", "passing"):
                await asyncio.gather(sidecar.set_health(status), asyncio.sleep(1))

    async def reconfigure() -> None:
        while time.monotonic() < ends:
            entry = {
                "Kind": "service-resolver",
                "Name": POPULAR,
                "ConnectTimeout": f"{random.randrange(1000, 5000)}ms",
            }
            await asyncio.gather(fleet.cluster.ask("config", entry), asyncio.sleep(0.5))

    load = asyncio.gather(reconfigure(), *map(churn, fleet.sidecars[::50]))
    await asyncio.sleep(OVERLOAD_S / 4)
    times = await _deny_and_revoke(fleet, []) | await kill_agent(fleet)
    await load
    times["recovered"] = await until(
        fleet.callers, lambda caller: not caller.uses(one), one.set_health("critical")
    )
    await until(fleet.callers, lambda caller: caller.uses(one), one.set_health("passing"))
    return times


async def allow_all(fleet: Fleet) -> Json:
    """Transparent proxies get every service"""
    entry = {"Kind": "service-intentions", "Name": "*", "Sources": [{"Name": "*", "Action": "allow"}]}
    sizes = {sidecar: len(sidecar.versions) for sidecar in fleet.sidecars if sidecar.service.is_transparent}
    return {
        "everywhere": await until(
            list(sizes),
            lambda sidecar: len(sidecar.versions) > sizes[sidecar],
            fleet.cluster.ask("config", entry),
        )
    }


_ALL = (
    idle,
    flap,
    deploy,
    deny,
    bad_canary,
    good_canary,
    apply,
    rotate,
    kill_agent,
    kill_rack,
    overload,
    kill_leader,
    revive,
    cold_start,
    allow_all,
)
EVENTS = {event.__name__: event for event in _ALL}
