"""Many agents are lost at once, for up to minutes. Their instances go on serving, so no call is excused."""

import random
import signal

from ...system.kernel import sleep
from ..cluster import NotPossible
from ..steps import fault
from ..world import World


@fault(weight=0.3)
def lose_agents(world: World, draw: random.Random) -> None:
    """The next steps begin at any moment of the loss, or after it."""
    cluster = draw.choice(world.clusters)
    agents = [unit for unit in cluster.agents if unit.is_running]
    if not agents:
        raise NotPossible
    if draw.random() < 0.4:
        agents = draw.sample(agents, draw.randint(1, len(agents)))
    is_killed, for_s = draw.random() < 0.5, draw.choice((8, 8, 20, 20, 40, 90, 240)) * draw.uniform(0.7, 1.3)
    processes = {unit: unit.process for unit in agents}
    text = f"the agents on {', '.join(str(it.host) for it in agents)} are {'dead' if is_killed else 'frozen'}"

    def mend() -> None:
        world.say(f"# no longer: {text}")
        for unit, process in processes.items():
            process.signal(signal.SIGCONT)
            if is_killed and unit in cluster.agents and not unit.is_enabled:
                unit.start()

    world.say(f"# {text} for {for_s:.0f} s")
    world.strike(for_s, mend)
    for unit, process in processes.items():
        unit.is_enabled = not is_killed  # or systemd would start it again at once
        process.signal(signal.SIGKILL if is_killed else signal.SIGSTOP)
    sleep(for_s * min(1.0, draw.uniform(0, 2)))
