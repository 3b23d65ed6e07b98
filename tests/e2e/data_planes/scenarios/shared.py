"""What a scenario is, and the helpers that several of them share."""

import contextlib
from collections.abc import Callable
from typing import NamedTuple
from uuid import uuid4

from tests.e2e.data_planes.data_plane_mesh import (
    CLIENTS,
    PROXIED,
    PROXIES,
    SERVERS,
)
from tests.support.waiting import eventually

CALLERS = PROXIED + CLIENTS
ALL = CALLERS + SERVERS
TO_ENVOY = tuple(column for column in PROXIED if column.callee == "envoy")
FROM_GO = tuple(column for column in CLIENTS if column.caller == "go")
FROM_PYTHON = tuple(column for column in CLIENTS if column.caller == "python")
DENIED = "PERMISSION_DENIED"
UNAVAILABLE = "UNAVAILABLE"
LATE = "DEADLINE_EXCEEDED"
CERTIFICATE = "x-forwarded-client-cert"


class Difference(NamedTuple):
    columns: tuple
    expected: object
    cell: str  # a word for the table
    why: str
    gap: str = ""  # `weft proxies` must say this


class Scenario(NamedTuple):
    title: str
    arranged: Callable
    expected: object
    differences: tuple[Difference, ...]
    columns: tuple

    def difference(self, column):
        return next((stated for stated in self.differences if column in stated.columns), None)


def scenario(title, expected, *differences, columns=CALLERS):
    return lambda run: Scenario(title, contextlib.contextmanager(run), expected, differences, columns)


def ignored(key, expected, columns=CLIENTS):
    return Difference(columns, expected, "no", "gRPC lacks the feature, and ignores the setting.", key)


def header(name, **condition):
    return {"HTTP": {"Header": [{"Name": name, **condition}]}}


def allow(match=None):
    return {"Action": "allow", **(match or {"HTTP": {"PathPrefix": "/"}})}


def deny(match):
    return {"Action": "deny", **match}


def verdicts(*replies):
    """The gRPC servers answer "ok", and the other applications their name."""
    return ["ok" if reply == "a" else reply for reply in replies]


def attempts(link, **metadata):
    """The reply, and how often instance a got the call."""
    name = uuid4().hex
    return link.call(id=name, **metadata), link.app("a").attempts[name]


def hold_calls(mesh, columns, instance="a"):
    """Opens one call in each column, and returns the futures once the instance holds them."""
    held = {}
    for link in map(mesh.links.get, columns):
        name = uuid4().hex
        held[link.column] = mesh.threads.submit(link.call, id=name, hold=1)
        eventually(lambda link=link, name=name: link.app(instance).attempts[name], "the call is open")
    return held


@contextlib.contextmanager
def critical(mesh, name):
    for plane in PROXIES:
        mesh.agent.ok("PUT", f"/v1/agent/check/fail/orders-{plane}-{name}")
    yield
    for plane in PROXIES:
        mesh.agent.ok("PUT", f"/v1/agent/check/pass/orders-{plane}-{name}")
