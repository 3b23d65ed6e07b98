"""The access matrix asks what a refused request of the largest size costs.

The test bounds the Python calls of a refusal, which do not depend on the machine. It prints the CPU time.
"""

import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from functools import partial
from urllib.parse import quote

import orjson
import pytest
from google.protobuf.descriptor import FieldDescriptor

from registry.api.http.body import BODY_BYTES_MAX
from registry.api.server import HEADER_BYTES_MAX
from registry.rpc.server import REQUEST_BYTES_MAX
from tests.registry.access.asking import answer
from tests.registry.access.grpc_requests import REQUESTS, TOKEN_KEY
from tests.registry.access.judge import Judge
from tests.registry.access.populated_registry import filled
from tests.registry.access.requests import Ask, requests
from tests.support.control_plane.grpc_calls import call
from weft.formats.json_body import VALUES_MAX

CALLS_MAX = {"anonymous": 40_000, "identity of a service": 250_000}
"""The second may register amber, so a definition of amber that takes the id of cobalt is read whole."""

ROOM = BODY_BYTES_MAX - 4096
LIST_MAX = 1024


def pattern(number):
    """Short, and slow to compile."""
    return f"(\\pL{{200}}{number})"


def heavy_parts() -> list[dict]:
    """Junk that every reader meets, and valid parts that some readers take."""
    checks = [{"Name": f"c{n}", "CheckID": f"c{n}", "ServiceID": "cobalt-svc"} for n in range(256)]
    probes = [{"Name": f"c{n}", "HTTP": f"http://127.0.0.1/{n}", "Interval": "9s"} for n in range(LIST_MAX)]
    rules = [{"Action": "deny", "HTTP": {"PathRegex": pattern(n)}} for n in range(LIST_MAX)]
    upstreams = [{"DestinationName": f"u{n}", "LocalBindPort": 2000 + n} for n in range(LIST_MAX)]
    return [
        {"x": [0] * (ROOM // 2)},
        {"x": [[[1]]] * (ROOM // 6)},
        {"x": [[[1]]] * (VALUES_MAX // 3 - 100), "y": "," * (ROOM // 2)},
        {f"{n:x}": 0 for n in range(ROOM // 9)},
        {"Checks": checks},
        {"Checks": probes, "Connect": {"SidecarService": {"Proxy": {"Upstreams": upstreams}}}},
        {"Permissions": rules},
        {"Kind": "service-router", "Routes": [{"Match": {"HTTP": it["HTTP"]}} for it in rules]},
        {"Header": [{"Name": "a", "Regex": pattern(n)} for n in range(LIST_MAX)]},
    ]


def long_queries() -> list[str]:
    def filled_with(term: Callable[[int], str]) -> str:
        terms, size = [], 0
        while (size := size + len(quote(f"{term(len(terms))} or "))) < min(HEADER_BYTES_MAX - 512, 8000):
            terms.append(term(len(terms)))
        return "filter=" + quote(" or ".join(terms))

    return [
        *(
            filled_with(lambda n, field=field: f"{field} matches `{pattern(n)}`")
            for field in ("Node", "Name")
        ),
        filled_with(lambda n: f"Node=={n}"),
        f"path={quote(pattern(0) * 400)}&" + "tag=a&" * 1000,
    ]


def largest(ask: Ask, parts: list[dict], queries: list[str]) -> Iterator[Ask]:
    if ask.method == "GET":
        joint = "&" if "?" in ask.path else "?"
        yield from (replace(ask, path=f"{ask.path}{joint}{it}") for it in queries)
    elif isinstance(ask.body, list):
        yield replace(ask, body=ask.body[:1] * 128)
        yield replace(ask, body=orjson.dumps([ask.body[0] | parts[3]]))
    else:
        body = ask.body if isinstance(ask.body, dict) else {}
        yield from (replace(ask, body=orjson.dumps(body | it)) for it in parts)


async def cost(request: Callable[[], Awaitable[object]]) -> tuple[int, float]:
    """Python calls, and seconds of CPU. Both include the client, which runs in this process."""
    began = time.thread_time()
    await request()
    cpu_s, calls = time.thread_time() - began, 0
    if cpu_s < 0.004:  # too short for 40,000 calls on any machine
        return 0, cpu_s
    began = time.thread_time()
    await request()  # the first may have met an import or the garbage collector
    cpu_s = min(cpu_s, time.thread_time() - began)

    def count(_frame, event, _argument):
        nonlocal calls
        calls += event == "call"

    sys.setprofile(count)
    try:
        await request()
    finally:
        sys.setprofile(None)
    return calls, cpu_s


@pytest.mark.invariant("rights")
@pytest.mark.system
async def test_denying_maximum_size_request_uses_little_cpu(tmp_path, capsys):
    parts, queries, costs = heavy_parts(), long_queries(), []
    async with filled(tmp_path, default_allow=False) as world, world.client.channel() as line:
        judge, before = Judge(world), world.state
        for token in CALLS_MAX:
            asks = {
                (it.method, it.path.partition("?")[0], it.needs): it for it in requests(world.ids, "cobalt")
            }
            for ask in asks.values():
                if judge.may(token, ask.needs) and ask.method != "GET":
                    continue
                for number, large in enumerate(largest(ask, parts, queries)):
                    found = await cost(partial(answer, world, token, large))
                    costs.append((*found, token, f"{ask.method} {ask.path[:60]}, shape {number}"))
            for path, (_, request) in REQUESTS.items():
                message = request("cobalt")
                for field in message.DESCRIPTOR.fields:
                    if field.type == FieldDescriptor.TYPE_BYTES:
                        filler = b"[[1]]," * (REQUEST_BYTES_MAX // 6 - 100)
                        setattr(message, field.name, b'{"Name":"cobalt-svc","x":[%s0]}' % filler)
                found = await cost(partial(call, line, path, message, (TOKEN_KEY, world.secrets[token])))
                costs.append((*found, token, path))
        assert world.state.index - before.index < 10  # reads of leaves and the like
    with capsys.disabled():
        for token in CALLS_MAX:
            _, cpu_s, _, what = max((it for it in costs if it[2] == token), key=lambda it: it[1])
            print(f"\n{token}: the worst of {len(costs) // 2} takes {cpu_s * 1000:.0f} ms of CPU: {what}")
    assert [(token, what, calls) for calls, _, token, what in costs if calls > CALLS_MAX[token]] == []
