"""One timer keeps the time limit of each waiting connection."""

import asyncio
from unittest.mock import Mock

from sidecar.proxy.waiting import Waiting


async def test_each_waiter_times_out_at_its_own_deadline_unless_it_has_left():
    waiting = Waiting(10)
    gone, first, second, later = (Mock() for _ in range(4))
    for waiter in (gone, first, second):
        waiting.add(waiter)
        await asyncio.sleep(2)
    waiting.pop(gone)
    await asyncio.sleep(5)
    assert list(waiting) == [first, second]
    await asyncio.sleep(2)
    assert list(waiting) == [second]
    await asyncio.sleep(60)
    waiting.add(later)
    await asyncio.sleep(11)
    assert [waiter.on_timeout.call_count for waiter in (gone, first, second, later)] == [0, 1, 1, 1]


async def test_error_in_one_timeout_does_not_lift_the_limit_of_others():
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["exception"]))
    waiting = Waiting(10)
    other = Mock()
    waiting.add(Mock(on_timeout=Mock(side_effect=KeyError)))
    waiting.add(other)
    await asyncio.sleep(11)
    assert other.on_timeout.called and [type(error) for error in errors] == [KeyError]
