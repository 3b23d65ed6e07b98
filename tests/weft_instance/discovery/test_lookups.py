"""What the view remembers of services, once it has seen more than it has room for."""

from types import SimpleNamespace

import orjson
import pytest
from aiohttp.test_utils import make_mocked_request

from tests.weft_instance.discovery.test_rows import HOST, LISTENERS, entry
from weft_instance.discovery import lookups
from weft_instance.discovery.relay import Answer, Sender


class Registry:
    """Each service has one instance, which names a port that it has not declared."""

    shows_sidecars = True

    async def ask(self, sender, method, path, query):
        name = path.rpartition("/")[2]
        if not path.startswith(lookups.CONNECT):
            return Answer(200, {}, orjson.dumps([entry(Service=name, Meta={"gRPC_port": "1"})]))
        sidecar = entry(ID="p", Kind="connect-proxy", Proxy={"DestinationServiceID": "a"})
        return Answer(200, {}, orjson.dumps([sidecar])) if self.shows_sidecars else Answer(403, {}, b"")


@pytest.fixture
def registry():
    return Registry()


@pytest.fixture
def look_up(registry, monkeypatch):
    monkeypatch.setattr(lookups, "KNOWN_MAX", 2)

    async def addresses(found):
        return [HOST], LISTENERS

    view = lookups.Lookups(registry, SimpleNamespace(sender=Sender.with_token(""), addresses=addresses))

    async def status_for(name):
        return (await view.answer(make_mocked_request("GET", lookups.HEALTH + name), lookups.HEALTH)).status

    return status_for


async def test_sidecars_of_the_newest_services_outlast_a_refusal(registry, look_up):
    assert [await look_up(name) for name in "abc"] == [200, 200, 200]
    registry.shows_sidecars = False
    assert [await look_up(name) for name in "abc"] == [403, 200, 200]


async def test_each_new_service_gets_its_warning_once(look_up, capsys):
    for name in "abcc":
        await look_up(name)
    assert capsys.readouterr().out.count("a port that it has not declared") == 3
