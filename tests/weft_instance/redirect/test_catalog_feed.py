"""The holder of a redirect loads the addresses that its sidecar names. The kernel is a stand-in here."""

import asyncio
import contextlib
import os
import re
import socket
from types import SimpleNamespace

import pytest

from sidecar.config.catalog_addresses import CatalogAddresses
from sidecar.config.snapshot import Address
from sidecar.lifecycle.address_feed import feed_addresses
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.protocol.address_feed import encode_addresses, feed_socket
from weft_instance.redirect import controller, machine, nft
from weft_instance.redirect.rules import Redirect

FIRST = "10.1.0.1:8080"
SECOND = "10.1.0.2:8080"


class Machine:
    """Is nft's session too."""

    def __init__(self):
        self.port = free_port()
        self.sidecar_uid = os.geteuid()
        self.is_listening = True
        self.caught = set()

    def is_alive(self):
        return True

    def close(self):
        self.caught = set()

    def run(self, commands):
        for command in commands:
            elements = {f"{host}:{port}" for host, port in re.findall(r"([0-9.]+) \. ([0-9]+)", command)}
            if command.startswith("delete element"):
                assert elements <= self.caught
            self.caught ^= elements

    def listener_uid(self, _port):
        return self.sidecar_uid if self.is_listening else None

    def connect(self, stack, *addresses):
        channel = stack.enter_context(socket.socket(socket.AF_UNIX))
        channel.connect(feed_socket(self.port))
        channel.sendall(encode_addresses(addresses))
        return channel


@pytest.fixture
def stack():
    with contextlib.ExitStack() as made:
        yield made


@pytest.fixture
def here(monkeypatch):
    made = Machine()
    monkeypatch.setattr(nft, "NftSession", lambda: made)
    monkeypatch.setattr(nft, "list_loaded", list)
    monkeypatch.setattr(nft, "run", made.run)
    monkeypatch.setattr(machine, "check_range_unused", list)
    monkeypatch.setattr(machine, "ensure_route", list)
    monkeypatch.setattr(machine, "listener_uid", made.listener_uid)
    return made


@pytest.fixture
async def holder(here):
    redirect = Redirect("web", here.port, uid=2001, catches_catalog=True)
    with contextlib.closing(controller.RedirectController(redirect, lambda: here.sidecar_uid)) as made:
        yield made


async def started(holder):
    while not holder.update() and holder.is_catching:
        await holder.pause()


async def test_the_set_follows_the_sidecars_snapshots(here, holder):
    def serve(*addresses):
        listed = CatalogAddresses(dict.fromkeys(addresses), {}, {})
        serving.snapshot = SimpleNamespace(transparent=Address("127.0.0.1", here.port), addresses=listed)
        serving.changed.set()

    async def hold():
        while True:
            holder.update()
            await holder.pause()

    serving = SimpleNamespace(changed=asyncio.Event())
    many = {f"10.2.0.1:{port}" for port in range(1000, 2200)}
    serve(FIRST, *many)
    async with contextlib.AsyncExitStack() as running:
        tasks = Tasks()
        running.push_async_callback(tasks.close)
        tasks.spawn(feed_addresses(serving), "feed")
        await started(holder)
        assert here.caught == {FIRST, *many}
        tasks.spawn(hold(), "holder")
        serve(FIRST, SECOND)
        await until(lambda: here.caught == {FIRST, SECOND}, "the set has changed")


def test_the_holder_takes_only_what_catch_would_take(here, holder, stack):
    here.connect(stack, FIRST, "10.1.0.1:22", "127.0.0.1:8500", "10.1.0.1:1 }; flush ruleset", "[fd00::1]:80")
    assert holder.update()
    assert here.caught == {FIRST}


def test_the_holder_ignores_another_user_and_a_broken_message(here, holder, stack):
    here.connect(stack, FIRST).sendall(b"[\n")
    assert not holder.update()
    here.connect(stack, FIRST)
    here.sidecar_uid += 1
    assert not holder.update()
    assert not here.caught


def test_the_newest_sidecar_decides_and_a_failed_successor_gives_way(here, holder, stack):
    here.connect(stack, FIRST)
    holder.update()
    successor = here.connect(stack, SECOND)
    holder.update()
    assert here.caught == {SECOND}
    successor.close()
    holder.update()
    assert here.caught == {FIRST}


async def test_addresses_stay_without_a_sidecar_but_not_with_one_that_names_none(here, holder, stack):
    sidecar = here.connect(stack, FIRST)
    holder.update()
    sidecar.close()
    here.is_listening = False
    await asyncio.sleep(60)
    holder.update()
    assert here.caught == {FIRST}
    here.is_listening = True
    await started(holder)
    assert not here.caught
