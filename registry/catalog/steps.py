"""Long work is a generator, so that the event loop can run between its steps."""

from collections.abc import Generator


def run_steps[T](steps: Generator[None, None, T]) -> T:
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
