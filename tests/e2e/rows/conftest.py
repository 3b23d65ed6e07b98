"""A small shop for the rows of tests/FEATURES.md: everything is said to it by `weft config write`."""

from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.e2e.rows.header_driven_app import row_app
from tests.e2e.rows.shop import BUYER, SOON_S, SPARE, STORE, ZONES, Shop
from tests.support.processes import free_port
from tests.support.real_processes.dev_mesh import DevMesh, in_thread
from tests.support.waiting import until


@contextmanager
def _opened(mesh: DevMesh, folder: Path) -> Iterator[Shop]:
    with ExitStack() as stack:
        names = (*(f"{STORE}-{number}" for number in ZONES), f"{SPARE}-1")
        shop = Shop(mesh, folder, {}, {})
        for name in names:
            app = shop.apps[name] = stack.enter_context(row_app(name))
            service, _, number = name.partition("-")
            meta = {"version": f"v{number}"}
            locality = {"Region": "r", "Zone": ZONES.get(int(number), "b")}
            member = shop.members[name] = mesh.member(service, int(number), app_port=app.port)
            mesh.enrol(member, {}, Meta=meta, Locality=locality)
            mesh.start_sidecar(member)
        buyer = shop.members[BUYER] = mesh.member(BUYER, 1, (STORE, SPARE), free_port())
        ports = buyer.upstreams | {"egress": free_port()}
        proxy = {
            "Config": {"egress_bind_port": ports["egress"]},
            "Upstreams": [
                {"DestinationName": name, "LocalBindPort": port} for name, port in buyer.upstreams.items()
            ],
        }
        mesh.enrol(buyer, proxy, Locality={"Region": "r", "Zone": "a"})
        mesh.start_sidecar(buyer)
        for service in (STORE, SPARE):
            mesh.registry.intend(BUYER, service, "allow")
        for name in names:
            mesh.wait(shop.members[name])
        mesh.wait(buyer)
        buyer.upstreams["egress"] = ports["egress"]
        yield shop


@pytest.fixture(scope="session")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    """The shop's own. It takes long to start, so the files of this folder share it."""
    running = DevMesh(tmp_path_factory.mktemp("mesh"))
    yield running
    assert running.close() == [], "every process ends with 0 on SIGTERM"


@pytest.fixture(scope="session")
def open_shop(mesh: DevMesh, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with _opened(mesh, tmp_path_factory.mktemp("shop")) as found:
        yield found


@pytest.fixture
async def shop(open_shop: Shop) -> AsyncIterator[Shop]:
    """As it is after a start: every instance is well, and nothing is written."""
    for app in open_shop.apps.values():
        app.status, app.well = 200, True
        app.seen.clear()
    await open_shop.until(lambda it: it.status == 200, "the store answers")

    async def all_in() -> bool:
        return not await in_thread(open_shop.buyer.metric, "weft_ejected_instances")

    await until(all_in, "nobody is ejected any more", 2 * SOON_S)
    yield open_shop
