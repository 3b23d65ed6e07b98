"""Runs every scenario through every data plane. With `-s`, it prints how long each took to hold."""

import itertools
import time
from contextlib import ExitStack

import pytest

from tests.e2e.data_planes.mesh import CLIENTS, Column, Mesh
from tests.e2e.data_planes.scenarios import DENIED, SCENARIOS, UNAVAILABLE, allow, deny, header
from tests.support.servers import eventually

pytestmark = [pytest.mark.long, pytest.mark.alone]

SETTLE_S = 30


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with ExitStack() as stack:
        yield Mesh(stack, tmp_path_factory.mktemp("xds"))


@pytest.fixture
def mesh(running):
    running.reset()
    yield running
    assert not [it for it in running.proxies() if it["Refused"]]


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda it: it.arranged.__name__)
def test_each_cell_is_equal_or_explained(mesh, scenario):
    def trouble(link):
        difference = scenario.difference(link.column)
        expected = (difference or scenario).expected
        if difference and difference.gap:
            eventually(lambda: difference.gap in mesh.gaps(link.column), f"{link.column} reports the gap")
        end = time.monotonic() + SETTLE_S
        # One probe alone may have seen a configuration that was still changing.
        while (found := probe(link)) != expected or (found := probe(link)) != expected:
            if time.monotonic() > end:
                return f"{link.column}: {found}, not {expected} (last error: {link.last_error})"
            time.sleep(0.02)
        return ""

    began = time.monotonic()
    with scenario.arranged(mesh) as probe:
        troubles = mesh.each(trouble, scenario.columns).values()
        print(f"{scenario.title}: {len(troubles)} columns, {time.monotonic() - began:.2f} s")
    assert not any(troubles), "\n".join(filter(None, troubles))


def test_a_denial_follows_an_allowed_call_directly(mesh):
    """Prints the time from the write to the first denied call, for one called side at a time."""
    for link in (it for it in mesh.links.values() if it.column.caller == "weft"):
        began, sources = time.monotonic(), [{"Name": "web", "Action": "deny"}]
        mesh.put("intentions", planes=[link.column.callee], Sources=sources)
        while (reply := link.call()) != DENIED:
            assert reply in ("a", "ok"), f"{link.column}: {link.last_error}"
            assert time.monotonic() < began + SETTLE_S, f"{link.column} is still allowed"
        print(f"{link.column}: denied after {(time.monotonic() - began) * 1000:.0f} ms")


def test_a_channel_to_an_unknown_service_fails_and_names_the_remedy(mesh):
    for column in CLIENTS:
        assert mesh.links[column].call(service="unknown") == UNAVAILABLE
    mesh.until(lambda link: "add the service to Proxy.Upstreams" in mesh.gaps(link.column), CLIENTS)


def test_explain_and_the_log_say_that_a_plane_denies(mesh, capsys):
    mesh.permit(allow({"HTTP": {"QueryParam": [{"Name": "v", "Present": True}]}}), service="site")
    words = "intention web -> site-envoy: Envoy cannot authorise by query parameters, and denies"
    eventually(lambda: words in mesh.gaps(Column("weft", "envoy")), "the gap is reported")
    assert words in mesh.agent.said()
    for service, is_said in (("site-envoy", True), ("site-weft", False)):
        mesh.weft("explain", "web", service, "--instance", "web-weft", "--path", "/?v")
        assert (words in capsys.readouterr().out) == is_said


def _allowed(mesh, permissions, requests):
    """The requests that Weft's sidecar lets in, and those that Envoy does."""
    fence, columns = f"/fence/{time.monotonic_ns()}", (Column("weft", "weft"), Column("weft", "envoy"))
    fences = allow({"HTTP": {"PathExact": fence}}), deny({"HTTP": {"PathPrefix": "/fence"}})
    mesh.permit(*fences, *permissions, service="site")
    mesh.until(lambda link: (link.request(fence), link.request("/fence")) == (fence, 403), columns)
    return mesh.each(
        lambda link: {it for it in requests if isinstance(link.request(*it), str)}, columns
    ).values()


def test_no_spelling_of_a_denied_path_passes_envoy(mesh):
    plain = ["/", "/a/b?c=//", "/a%20b", "/x/../open", "/%C3%A4"]
    spellings = [
        "/admin",
        "/%61dmin",
        "//admin",
        "/./admin",
        "/x/../admin",
        "/x/%2e%2E/admin",
        "/x/..;/admin",
    ]
    spellings += [
        "/x%2F..%2Fadmin",
        "/x\\..\\admin",
        "/%zz",
        "/a%",
        "/a%00",
        "/%C3%A9",
        "/%c3%a9",
        "/admin?x",
    ]
    rules = [deny({"HTTP": {"PathExact": it}}) for it in ("/admin", "/é")]
    ours, envoys = _allowed(mesh, [*rules, allow()], [(it,) for it in plain + spellings])
    assert ours == envoys == {(it,) for it in plain}


@pytest.mark.parametrize("name", ["role", "cookie", "host"])
def test_envoy_allows_no_header_that_the_sidecar_denies(mesh, name):
    single = {("/", (name, it)) for it in ("ab", "AB", "abc", "cab", "c")} | {("/", ("host", "other"))}
    lines = (
        [["ab:80"], ["ab."]]
        if name == "host"
        else [["ab", "c"], ["c", "ab"], ["c, ab"], ["c; ab"], ["\xff", "ab"]]
    )
    several = {("/", *((name, it) for it in values)) for values in lines}
    several.add(("/", (name, "c"), (f"x-weft-joined-{name}", "ab")))
    conditions = [{it: "ab"} for it in ("Exact", "Prefix", "Suffix", "Contains")] + [{"Regex": "^ab$"}]
    for condition, invert, allows in itertools.product(conditions, (False, True), (False, True)):
        match = header(name, Invert=invert, **condition)
        rules = [allow(match)] if allows else [deny(match), allow()]
        ours, envoys = _allowed(mesh, rules, single | several)
        assert envoys <= ours, rules
        assert envoys & single == ours & single, rules
