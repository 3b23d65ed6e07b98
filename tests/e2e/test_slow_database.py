"""A locked table in PostgreSQL shows first in `weft top`, and Redis's blocking commands bring no alarm."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.e2e.pairs import weft
from tests.support.plugins.external_programs import require
from tests.support.processes import Child, free_port, wait_for_port
from tests.support.real_processes.dev_mesh import HOST, in_thread
from tests.support.waiting import eventually, until

pytestmark = [pytest.mark.long, pytest.mark.peer("pg_ctlcluster"), pytest.mark.peer("redis-server")]

PAST_S = 35  # an edge needs three steps of the history as its past
POOL = 5


def postgres_program(name):
    (*_, path) = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))
    return path


def psql(port, *statements):
    commands = (f"--command={it}" for it in statements)
    return [
        postgres_program("psql"),
        "-X",
        f"--host={HOST}",
        f"--port={port}",
        "--username=postgres",
        *commands,
    ]


@contextmanager
def running_postgres(log):
    """Yields its port. PostgreSQL refuses to run as root."""
    port = free_port()
    with tempfile.TemporaryDirectory(dir="/tmp") as data:
        options = {"cwd": data} | ({"user": "nobody"} if os.geteuid() == 0 else {})
        shutil.chown(data, options.get("user", os.geteuid()))
        init = [postgres_program("initdb"), "--no-sync", "--auth=trust", "--username=postgres", data]
        subprocess.run(init, check=True, capture_output=True, timeout=120, **options)
        command = [postgres_program("postgres"), "-D", data, "-h", HOST, "-p", str(port), "-k", ""]
        with Child(command, log, **options) as server:
            create = psql(port, "create table stock (count int)")
            eventually(
                lambda: not subprocess.run(create, capture_output=True, timeout=60).returncode,
                "PostgreSQL answers",
                child=server,
            )
            try:
                yield port
            finally:
                server.signal(signal.SIGINT)


@pytest.fixture
def shop(mesh, tmp_path):
    """orders queries db. It also reads cache, and both orders and mailer block there on purpose.

    Yields a function that starts a transaction at db's own port.
    """
    with ExitStack() as stack:

        def start(*command):
            return stack.enter_context(Child(command, tmp_path / "programs.log", graceful=False))

        db_port, cache_port = stack.enter_context(running_postgres(tmp_path / "postgres.log")), free_port()
        redis = start(require("redis-server"), "--bind", HOST, "--port", str(cache_port), "--save", "")
        wait_for_port(redis, cache_port)
        servers = mesh.add("db", app_port=db_port), mesh.add("cache", app_port=cache_port)
        orders, mailer = (
            mesh.add(name, upstreams=upstreams, upstream_config={"protocol": "tcp"}, app_port=free_port())
            for name, upstreams in (("orders", ["db", "cache"]), ("mailer", ["cache"]))
        )
        for pair in ("orders", "db"), ("orders", "cache"), ("mailer", "cache"):
            mesh.registry.intend(*pair, "allow")
        mesh.wait(*servers, orders, mailer)

        def redis_cli(port, words):
            start(require("redis-cli"), "-h", HOST, "-p", str(port), *words.split())

        (script := tmp_path / "checkout.sql").write_text("select count(*) from stock;\n\\sleep 50 ms\n")
        address = "-h", HOST, "-p", str(orders.upstreams["db"]), "-U", "postgres"
        start(postgres_program("pgbench"), *address, "-n", "-f", script, f"-c{POOL}", "-T600", "postgres")
        redis_cli(orders.upstreams["cache"], "-r 12000 -i 0.05 get price")
        redis_cli(cache_port, "-r 200 -i 3 publish news hello")
        for caller in orders, mailer:
            for words in "subscribe news", "subscribe nothing", "blpop jobs 0", "-r 600 blpop jobs 1":
                redis_cli(caller.upstreams["cache"], words)
                redis_cli(caller.upstreams["cache"], words.replace("jobs 1", "jobs 5"))
        yield lambda *statements: start(*psql(db_port, "begin", *statements, "commit"))


async def test_locked_table_is_the_first_row_and_blocking_commands_are_no_alarm(mesh, shop):
    async def edges():
        graph = json.loads(await weft(mesh, "top", "--format", "json"))
        found = {(it["Source"], it["Destination"]): it for it in graph["Edges"]}
        for pair, edge in found.items():
            assert pair[1] == "db" or (edge["State"], edge["Waits"]["Unusual"]) == ("ok", 0), edge
        return found

    async def db_is(state):
        return (await edges())["orders", "db"]["State"] == state

    async def all_report():
        graph = json.loads(await weft(mesh, "top", "--format", "json"))
        return sum("Waits" in it for it in graph["Edges"]) == 3

    await until(all_report, "all edges have waits")
    began = time.monotonic()
    while time.monotonic() - began < PAST_S:
        assert await db_is("ok")
        await asyncio.sleep(1)
    assert (await edges())["mailer", "cache"]["Waits"]["LongestMs"] > 30_000
    assert "Nothing needs attention" in await weft(mesh, "status")

    locker = await in_thread(shop, "lock table stock", "select pg_sleep(15)")
    await until(lambda: db_is("degraded"), "the lock shows")
    print(table := await weft(mesh, "top"))
    rows = table.partition("\nsource ")[2].splitlines()[1:]
    assert rows[0].split() == ["orders", "db", "degraded"], table
    assert "failures begin at db" in await weft(mesh, "status", code=1)
    assert await in_thread(locker.wait, 60) == 0
    await until(lambda: db_is("ok"), "the edge has recovered")
