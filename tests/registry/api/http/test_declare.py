"""Routes that are declared at their handlers."""

from typing import Any, TypedDict, cast

import pytest
from msgspec import Struct

from registry.api.http.declare import Routes
from registry.api.http.errors import AclDisabled
from registry.api.http.permission import OPEN
from registry.api.http.route import Requires


class Asked(Struct):
    name: str = ""
    body: bytes = b""


class Named(TypedDict):
    Name: str


@pytest.mark.parametrize(
    ("name", "expected"),
    [("a", ("", "a")), ("a/run", ("/run", "a")), ("a/b", ("/{part}", "a/b")), ("", ("", ""))],
)
def test_paths_with_one_prefix_share_a_route(name: str, expected: tuple[str, str]) -> None:
    routes = Routes("kv")
    for tail in ("/{part}", "", "/run"):
        routes.add(f"GET /v1/x/{{id}}{tail}", OPEN, None)(lambda asked, tail=tail: (tail, asked.name))
    (route,) = routes
    assert (route.path, route.needs, len(route.operations)) == ("/v1/x/:id", Requires.STATE, 3)
    assert cast(Any, route.handler)(Asked(name)) == expected


async def test_body_is_read_after_the_check_of_its_module() -> None:
    def require_name(asked: Asked) -> None:
        if not asked.name:
            raise AclDisabled

    routes = Routes("kv", before=require_name)

    @routes.add("PUT /v1/x", OPEN, None)
    async def put(_asked: Asked, body: Named) -> Named:
        return body

    (route,) = routes
    assert route.needs is Requires.BODY
    assert await cast(Any, route.handler)(Asked("a", b'{"name": "b"}')) == {"Name": "b"}
    with pytest.raises(AclDisabled):
        await cast(Any, route.handler)(Asked("", b"no JSON"))
