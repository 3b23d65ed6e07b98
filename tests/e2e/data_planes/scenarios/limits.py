"""Scenarios of limits and faults."""

from datetime import UTC, datetime, timedelta

from tests.e2e.data_planes.data_plane_mesh import (
    GET,
    LANGUAGES,
    PROXIES,
    PUT,
    SERVERS,
)
from tests.e2e.data_planes.scenarios.shared import ALL, ignored, scenario, verdicts


@scenario(
    "Rate limit", ["RESOURCE_EXHAUSTED", "ok"], ignored("RateLimits", ["ok", "ok"], SERVERS), columns=ALL
)
def rate_limit(mesh):
    match = {"HTTP": {"PathRegex": "^/.*Put$"}}
    limit = {"Name": "puts", "Match": match, "RequestsPerSecond": 0.01, "Burst": 2, "PerCaller": True}
    mesh.put("rate-limits", planes=PROXIES + LANGUAGES, Limits=[limit])
    yield lambda link: verdicts(link.call(PUT), link.call(GET))


@scenario("Inject a fault", ["ABORTED", "ok"], ignored("Faults", ["ok", "ok"], SERVERS), columns=ALL)
def fault(mesh):
    ends = (datetime.now(UTC) + timedelta(minutes=10)).strftime("%Y-%m-%dT%H:%M:%SZ")
    faults = [
        {
            "Name": source,
            "Match": {"Sources": [source], "HTTP": {"PathExact": path}},
            "Percent": 100,
            "Abort": {"GRPCStatus": 10},
            "EndsAt": ends,
        }
        for source, path in (("audit", GET), ("web", PUT))
    ]
    mesh.put("faults", planes=PROXIES + LANGUAGES, Faults=faults)
    yield lambda link: verdicts(link.call(PUT), link.call(GET))
