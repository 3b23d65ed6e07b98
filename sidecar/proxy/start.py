# Hot path: bench/switch.py
"""Starts a routed request: counts it, sets its gRPC deadline, and sends it to its pool or refuses it."""

from ..h2.connection import Connection
from ..policy.timeouts import parse_timeout
from .exchange import Exchange, Plan, count_call, reply_locally


def start_request(exchange: Exchange, plan: Plan) -> None:
    exchange.plan = plan
    # `on_request` may change the plan, so `on_request` itself counts the request.
    if plan.on_request is not None and plan.refusal is None:
        plan.on_request(exchange)
        return
    count_call(exchange)
    if plan.refusal is not None:
        reply_locally(exchange, plan.refusal)
        return
    timeout = exchange.block.extra.timeout
    if plan.uses_grpc_timeout and timeout:
        seconds = parse_timeout(timeout)
        if seconds:
            caller: Connection = exchange.conn
            exchange.due = exchange.started + seconds
            caller.outbox.schedule_timer(exchange.due)
    plan.pool.send(exchange)
