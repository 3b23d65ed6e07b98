"""docs/reference/metrics.md says what /metrics has, and Prometheus' own tools take it."""

import asyncio
import json
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from http import HTTPStatus
from pathlib import Path

import pytest

from sidecar.admin.server import Admin, Page
from sidecar.telemetry.prometheus import Exposition
from sidecar.telemetry.stats import OUTCOME, Direction, Telemetry
from tests.sidecar.telemetry.samples import used
from tests.support.plugins import external_programs
from tests.support.processes import Child, free_port
from tests.support.sources import PROJECT
from tests.support.waiting import until
from weft.telemetry.exposition import Family, Format

PAGE = PROJECT / "docs" / "reference" / "metrics.md"
BEGIN, END = "<!-- metrics -->\n", "<!-- /metrics -->\n"


def row(family: Family) -> str:
    told = ", ".join(f"`{name}`" for name in sorted(family.labels)) or "–"
    return f"| `{family.name}` | {family.kind} | {told} | {family.help} |\n"


def table() -> str:
    rows = "".join(row(family) for family in Exposition(used()).collect())
    return f"{BEGIN}| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n{rows}{END}"


def test_reference_page_lists_exposed_metrics(request: pytest.FixtureRequest) -> None:
    text = PAGE.read_text()
    before, _, rest = text.partition(BEGIN)
    page = before + table() + rest.partition(END)[2]
    if request.config.getoption("--rewrite"):
        PAGE.write_text(page)
    assert page == PAGE.read_text(), "pytest --rewrite tests/sidecar/telemetry/test_metrics_page.py"


@pytest.mark.parametrize(
    ("good", "failures"),
    [
        ((200, -1), [(500, -1), (504, -1), (0, -1)]),
        ((200, 0), [(0, 4), (0, 13), (502, -1), *((200, it) for it in (2, 4, 12, 13, 14, 15))]),
    ],
)
def test_failure_series_are_exposed_at_zero_before_first_failure(good, failures):
    telemetry = Telemetry()
    series = telemetry.series(Direction.OUTBOUND, "web", "orders")
    rerouted = telemetry.series(Direction.OUTBOUND, "web", "orders", "new", "ordres")

    def after(series, *outcomes):
        for http_status, grpc_status in outcomes:
            series.ended[OUTCOME[http_status] + grpc_status] += 1
        page = b"".join(Exposition(telemetry).render_chunks()).decode().splitlines()
        return dict(it.rsplit(" ", 1) for it in page if it.startswith("weft_requests_total"))

    before, later = after(series, good), after(rerouted, *failures)
    assert before.keys() == later.keys()
    assert [sum(map(float, it.values())) for it in (before, later)] == [1, 1 + len(failures)]
    assert all('grpc_status="none"' in it for it in before) == (good[1] < 0)


def test_overload_metrics_start_at_zero_with_the_setting_and_are_absent_without():
    telemetry = Telemetry()
    inbound = telemetry.series(Direction.INBOUND, "web", "orders")
    outbound = telemetry.series(Direction.OUTBOUND, "orders", "db")

    def values():
        """Those of the shed, queued and handed-back requests, in the page's order."""
        page = b"".join(Exposition(telemetry).render_chunks()).decode().splitlines()
        names = "weft_queued_requests{", "weft_handed_back_requests_total{"
        return [float(it.split()[-1]) for it in page if it.startswith(names) or '"overloaded"' in it]

    assert values() == []
    telemetry.limits_requests = True
    assert values() == [0, 0, 0]
    inbound.count_refusal("overloaded")
    inbound.queued, inbound.handed_back, outbound.handed_back = 2, 3, 4
    assert values() == [1, 2, 3, 4]


@pytest.mark.peer("promtool")
def test_metrics_pass_promtool_check() -> None:
    promtool = external_programs.find("promtool")
    assert promtool
    checked = subprocess.run(
        [promtool, "check", "metrics"],
        input=b"".join(Exposition(used()).render_chunks()),
        capture_output=True,
        timeout=60,
    )
    assert (checked.returncode, checked.stdout, checked.stderr) == (0, b"", b"")


@pytest.mark.peer("prometheus")
async def test_prometheus_scrapes_a_sidecar(tmp_path: Path) -> None:
    telemetry = used()
    exposition = Exposition(telemetry)
    admin = Admin(
        {"/metrics": lambda _: Page(HTTPStatus.OK, Format.TEXT.value, b"".join(exposition.render_chunks()))}
    )
    address = await admin.start("127.0.0.1", 0)
    query = 'weft_requests_total{source="web",destination="orders",status_class="2xx",grpc_status="0"}'
    listen = f"127.0.0.1:{free_port()}"
    with prometheus(tmp_path, address, listen):
        await until(lambda: asyncio.to_thread(answer, listen, query), "the counter is in Prometheus")
        assert await asyncio.to_thread(answer, listen, query) == ["1"]
        quantile = "histogram_quantile(0.99, weft_request_duration_seconds_bucket)"
        assert await asyncio.to_thread(answer, listen, quantile)
    await admin.close()


def prometheus(folder: Path, target: str, listen: str) -> Child:
    """Scrapes `target` five times a second, and answers on `listen`."""
    config = {
        "global": {"scrape_interval": "200ms", "scrape_timeout": "200ms"},
        "scrape_configs": [{"job_name": "weft", "static_configs": [{"targets": [target]}]}],
    }
    file = folder / "prometheus.yml"
    file.write_text(json.dumps(config))  # JSON is YAML
    data = f"--storage.tsdb.path={folder / 'data'}"
    command = (
        external_programs.require("prometheus"),
        f"--config.file={file}",
        data,
        f"--web.listen-address={listen}",
    )
    return Child([*command, "--log.level=warn"])


def answer(listen: str, query: str) -> list[str]:
    """The values of an instant query; none while Prometheus starts."""
    url = f"http://{listen}/api/v1/query?{urllib.parse.urlencode({'query': query})}"
    try:
        with urllib.request.urlopen(url, timeout=60) as found:
            return [series["value"][1] for series in json.load(found)["data"]["result"]]
    except urllib.error.HTTPError as refusal:
        refusal.close()
        return []
    except OSError:
        return []
