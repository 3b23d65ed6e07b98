import pytest

from tests.support.faults.multi_address_hosts import LIVE, resolve
from tests.support.identity.key_server import OUTSIDE_NAME, KeyServer, answer
from tests.support.other_programs.forward_proxy import ForwardProxy


@pytest.fixture
async def server(tmp_path, monkeypatch):
    running = await KeyServer(tmp_path).start()
    running.says = answer(b"{}")
    monkeypatch.setenv("SSL_CERT_FILE", running.trust)
    yield running
    await running.stop()


@pytest.fixture
async def proxy(monkeypatch):
    """A proxy that every variable names."""
    running = await ForwardProxy().start()
    for name in ("http_proxy", "https_proxy", "all_proxy", "grpc_proxy"):
        monkeypatch.setenv(name, f"http://{running.address}")
    for name in ("no_proxy", "NO_PROXY", "no_grpc_proxy", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    resolve(monkeypatch, LIVE, name=OUTSIDE_NAME)
    yield running
    await running.stop()
