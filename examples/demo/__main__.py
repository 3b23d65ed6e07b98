"""`python -m examples.demo [--once]`: exit 0 when every step was verified, else 1; 130 if cut short."""

import argparse
import asyncio
import os
import signal
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from weft.aio import Tasks

from .demo_mesh import HTTP_PORT, DemoMesh
from .errors import StepFailed
from .narrator import Narrator
from .ports import HOST
from .processes import Processes
from .story import Story

INTERRUPTED = 130  # 128 + SIGINT, as shells count
WEFT = Path(sys.executable).with_name("weft")  # another terminal may not have it on its PATH


async def tell(story: Story, mesh: DemoMesh, narrator: Narrator) -> bool:
    """Runs the steps until one fails. Returns whether all passed."""
    for number, (title, step) in enumerate(story.steps(), 1):
        narrator.chapter(title)
        try:
            await step()
            mesh.check_alive()
        except StepFailed as error:
            narrator.failed(f"step {number} ({title}): {error}")
            return False
    return True


async def stay(story: Story, mesh: DemoMesh, narrator: Narrator) -> None:
    """Leaves everything running until someone interrupts."""
    http = mesh.registry.http
    address = "" if http == f"{HOST}:{HTTP_PORT}" else f" --http-addr {http}"
    narrator.title(f"\nThe shop goes on running. Find the fault in the web UI: http://{http}/ui/")
    narrator.say("Three services fail, but only one instance is to blame. Which one, and since when?")
    narrator.say('One caller is denied. Which one? Select its edge, and allow it with "Edit intention".')
    narrator.title("In another terminal, you can ask too, and take that instance out of service:")
    narrator.say(f"{WEFT} top{address}")
    narrator.say(f"{WEFT} top{address} SERVICE")
    narrator.say(f"{WEFT} maint{address} --enable --service INSTANCE")
    narrator.title("Ctrl-C ends it.")
    with suppress(asyncio.CancelledError):  # Ctrl-C is the regular end
        await story.go_on()


async def run(once: bool, narrator: Narrator, processes: Processes, folder: Path) -> bool:
    task = asyncio.current_task()
    if task is not None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    mesh = DemoMesh(processes, folder, narrator)
    tasks = Tasks()
    story = Story(mesh, narrator, tasks)
    try:
        verified = await tell(story, mesh, narrator)
        if verified and not once:
            await stay(story, mesh, narrator)
        return verified
    finally:
        await story.close()


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m examples.demo", description="A service mesh on this machine, told step by step."
    )
    parser.add_argument("--once", action="store_true", help="end after the last step")
    once = parser.parse_args().once
    os.environ.update(no_proxy=HOST, no_grpc_proxy=HOST)  # or urllib and gRPC ask a company's proxy
    narrator = Narrator()
    start = time.monotonic()
    narrator.title("Weft: a service mesh on this machine, told step by step")
    with tempfile.TemporaryDirectory(prefix="weft-demo-") as name:
        processes = Processes(Path(name))
        try:
            verified = asyncio.run(run(once, narrator, processes, Path(name)))
        except KeyboardInterrupt, asyncio.CancelledError:
            return INTERRUPTED
        finally:
            unclean = processes.stop()
    if verified and unclean:
        narrator.failed(f"did not end as asked: {', '.join(unclean)}")
        return 1
    if verified:
        took = f", in {time.monotonic() - start:.0f} s" if once else ""
        narrator.title(f"\nEvery step was verified{took}. No process is left.")
    return 0 if verified else 1


if __name__ == "__main__":
    sys.exit(main())
