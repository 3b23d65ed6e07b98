"""Long work is a generator, so that the event loop can run between its steps."""

from collections.abc import Generator

type Steps[T] = Generator[None, None, T]
"""Long work that returns a T. It yields often, so that its caller can let the event loop run."""


def run_steps[T](steps: Steps[T]) -> T:
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
