"""One test for hundreds of tiny cases. pytest would spend more time on each case than its check does."""

import functools
import inspect
from collections.abc import Callable, Collection
from typing import Any

type Test = Callable[..., None]


def for_each[T](cases: Collection[T], name: Callable[[T], str] = repr) -> Callable[[Test], Test]:
    """Calls a test with each case as its first argument, and names each that fails. They share fixtures."""

    def decorate(test: Test) -> Test:
        @functools.wraps(test)
        def loop(**fixtures: Any) -> None:
            assert cases
            failures = []
            for case in cases:
                try:
                    test(case, **fixtures)
                except Exception as failure:
                    failure.add_note(f"in the case {name(case)}")
                    failures.append((name(case), failure))
            if failures:
                names, errors = zip(*failures, strict=True)
                raise ExceptionGroup(f"these cases fail: {', '.join(names)}", errors)

        _case, *fixtures = inspect.signature(test).parameters.values()
        loop.__signature__ = inspect.Signature(fixtures)
        return loop

    return decorate
