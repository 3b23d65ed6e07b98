"""Runs work that comes in steps."""


def finished(steps):
    try:
        while True:
            next(steps)
    except StopIteration as done:
        return done.value
