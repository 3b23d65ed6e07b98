"""Declares a route at its handler. docs/design/api.md explains the parts.

    @ROUTES.add("PUT /v1/acl/role/{id}", ACL_WRITE, answers.Role, ID, CAS, NOT_FOUND)
    async def update(call: Call, body: RoleBody) -> Reply:

The handler's docstring is for users. Its first line is the summary.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any

from msgspec import structs

from weft.answers.marks import ReadLater, find, unwrap
from weft.formats.reader import read_body

from .operation import Fact, Operation, Status
from .permission import Guard
from .route import Requires, Route, get_route, write

Option = Callable[[Route], Route]


class Routes:
    """The routes of one module. `before` runs ahead of each handler, and before its body is read."""

    def __init__(self, chapter: str, before: Callable[[Any], object] | None = None) -> None:
        self._chapter = chapter
        self._before = before
        self._routes: dict[tuple[str, str], list[Route]] = {}

    def add[Handler: Callable[..., Any]](
        self, line: str, guard: Guard, answer: object, *more: Fact | Option, **settings: Any
    ) -> Callable[[Handler], Handler]:
        """`answer` is the type of the answer 200, or None if that is empty. `settings` are fields of `Route`.

        A plain function is a read of the state, and takes a `ReadRequest`. A coroutine takes a `Call`.
        """
        method, path = line.split()
        pattern = re.sub("{(.*?)}.*", r":\1", path)

        def declare(handler: Handler) -> Handler:
            body = handler.__annotations__.get("body")
            serve = _with_body(handler, body, self._before)
            if later := find(unwrap(body)[1], ReadLater):
                body = later.kind
            if not iscoroutinefunction(handler):
                route = Route(method, pattern, serve, Requires.STATE, guard)
            elif method == "GET":
                route = get_route(pattern, serve, guard)
            else:
                route = write(method, pattern, serve, guard)
            facts = (Status(200, answer), *(fact for fact in more if not callable(fact)))
            operation = Operation(self._chapter, method, path, handler.__doc__ or "", body, facts)
            route = replace(route, operations=(operation,), **settings)
            for option in more:
                if callable(option):
                    route = option(route)
            self._routes.setdefault((method, pattern), []).append(route)
            return handler

        return declare

    def __iter__(self) -> Iterator[Route]:
        return (routes[0] if len(routes) == 1 else _merge(routes) for routes in self._routes.values())


def with_facts(route: Route, *facts: Fact) -> Route:
    """For an option that adds parameters or headers to its route."""
    (operation,) = route.operations
    return replace(route, operations=(structs.replace(operation, facts=(*operation.facts, *facts)),))


def first(check: Callable[[Any], object]) -> Option:
    """An option that runs `check` before the body is read, so that its refusal precedes a 400."""
    return lambda route: replace(route, handler=_with_body(route.handler, None, check))


def _with_body(handler: Any, body: Any, before: Callable[[Any], object] | None) -> Any:
    """Returns a handler of one argument, which reads the body."""
    if body is None and before is None:
        return handler

    @wraps(handler)
    def serve(call: Any) -> Any:
        if before:
            before(call)
        return handler(call) if body is None else handler(call, read_body(body, call.body))

    return serve


def _merge(routes: list[Route]) -> Route:
    """Serves paths that differ only after their first parameter, such as `{id}` and `{id}/clone`.

    Of those that match, the longest fixed part wins. `call.name` loses a fixed ending. The first route's
    guard and settings hold for all.
    """
    assert len({route.guard for route in routes}) == 1, f"{routes[0].path} has two guards"
    tails = {route.operations[0].path.partition("}")[2]: route.handler for route in routes}
    choices = [(_name_pattern(tail), tails[tail]) for tail in sorted(tails, key=_fixed_length, reverse=True)]

    def serve(call: Any) -> Any:
        for pattern, handler in choices:
            if found := pattern.fullmatch(call.name):
                return handler(structs.replace(call, name=found[1]))
        return choices[-1][1](call)

    return replace(routes[0], handler=serve, operations=tuple(route.operations[0] for route in routes))


def _name_pattern(tail: str) -> re.Pattern[str]:
    """Its group is the name that the handler gets."""
    return re.compile(f"(.*?{re.sub('{.*?}', '.*', tail)})" if "{" in tail else f"(.*){tail}", re.S)


def _fixed_length(tail: str) -> int:
    return len(re.sub("{.*?}", "", tail))
