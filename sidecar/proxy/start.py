# Hot path: bench/switch.py
"""Counts a request and starts it, as its plan says."""

from ..h2.connection import Connection
from ..policy.timeouts import read
from .exchange import Exchange, Plan, answer, count
from .pool import Pool


def start(exchange: Exchange, plan: Plan) -> None:
    exchange.plan = plan
    # `begin` may change the plan, so `begin` itself counts the request.
    if plan.begin is not None and plan.refusal is None:
        plan.begin(exchange)
        return
    count(exchange)
    if plan.refusal is not None:
        answer(exchange, plan.refusal)
        return
    timeout = exchange.block.extra.timeout
    if plan.deadlines and timeout:
        seconds = read(timeout)
        if seconds:
            caller: Connection = exchange.conn
            exchange.due = exchange.started + seconds
            caller.outbox.look_at(exchange.due)
    pool: Pool = plan.pool
    pool.send(exchange)
