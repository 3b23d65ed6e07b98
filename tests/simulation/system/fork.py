"""Gives a run a real process of its own, because nothing resets the simulated system."""

import gc
import os
import pickle
import resource
import traceback
from collections.abc import Callable


def run_in_fork[T](work: Callable[[], T], cpu_max_s: int) -> T | None:
    """Returns the result of `work`, or None if the process crashed or ran out of time."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            os.close(reading)
            gc.disable()  # finalisers then run at the same points in each run
            resource.setrlimit(resource.RLIMIT_CPU, (cpu_max_s, cpu_max_s))
            with open(writing, "wb") as pipe:
                pickle.dump(work(), pipe)
        except BrokenPipeError:
            pass  # a search that has its find ends its workers
        except Exception:
            os.write(2, traceback.format_exc().encode())
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading, "rb") as pipe:
        answer = pipe.read()
    os.waitpid(child, 0)
    return pickle.loads(answer) if answer else None
