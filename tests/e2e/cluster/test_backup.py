"""A cluster that `--init` made loses all servers twice, and comes back from its backups at new addresses."""

import json
import os
import shlex
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.forking import WEFT
from tests.support.processes import free_port
from tests.support.real_processes.servers import Server
from tests.support.sources import backup_commands, typed
from tests.support.waiting import eventually
from weft.kernel.files import write_private
from weft_cli.program import run

DATACENTER = "west"
RECOVERY = "operating/backup-and-recovery.md"


class ServerStarter:
    """Starts servers that make their own keys, each on new ports."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self._stack = stack

    def server(self, name: str, *flags: object) -> Server:
        ports = (f"--{kind}-port={free_port()}" for kind in ("http", "https", "grpc", "agent"))
        server = Server(name, self.folder, (*ports, "--dns-port=-1", *map(str, flags)), port=free_port())
        self._stack.callback(lambda: server.running and server.kill())
        server.start()
        return server


@pytest.fixture
def site(tmp_path: Path) -> Iterator[ServerStarter]:
    with ExitStack() as stack:
        yield ServerStarter(tmp_path, stack)


def key(server: Server, name: str) -> str:
    path = server.data / "keys" / name
    return path.read_text().strip() if path.exists() else ""


def weft(server: Server, *words: object) -> int:
    token_file = server.data / "keys" / "management.token"
    return run([*map(str, words), "--http-addr", server.told["http"], "--token-file", str(token_file)])


def works(server: Server, token: str) -> bool:
    return bool(token) and server.call("GET", "/v1/acl/token/self", token=token)[0] == 200


def admits(server: Server, join_token: str) -> bool:
    _, _, rows = server.call("GET", "/v1/join-tokens", token=key(server, "management.token"))
    return any(row["Valid"] and row["ID"] in join_token for row in json.loads(rows))


def joined(site: ServerStarter, first: Server) -> Server:
    """A second server, which comes with a token before the restore."""
    wish = ("join-token", "create", "--server", "--http-addr", first.told["http"])
    said = subprocess.run(
        [*WEFT, *wish, "--token", key(first, "management.token")], capture_output=True, check=True
    )
    write_private(site.folder / "second.join", said.stdout)
    second = site.server("second", "--join-file", site.folder / "second.join")
    eventually(lambda: key(second, "agents.join"), "it has joined")
    return second


def test_restored_cluster_can_rotate_back_up_and_restore_again(site: ServerStarter) -> None:
    server = site.server("s0", "--init", "--datacenter", DATACENTER, "--share-dir", site.folder)
    services, agents = (
        eventually(lambda it=it: key(server, it), it) for it in ("services.token", "agents.join")
    )
    backup, revoked = site.folder / "backup", []
    for number in (1, 2):
        revoked.append(key(server, "management.token"))
        assert weft(server, "backup", site.folder / "before") == 0
        assert weft(server, "kv", "put", f"round/{number}", "x") == 0
        assert weft(server, "operator", "rotate-key") == 0
        assert weft(server, "operator", "rotate-management-token", "--out", site.folder / "held") == 0
        held = (site.folder / "held").read_text().strip()
        eventually(lambda it=server, held=held: key(it, "management.token") == held, "the file follows")
        assert weft(server, "backup", backup) == 0
        assert run(["backup", "verify", str(backup)]) == 0
        server.kill()

        keys = (backup if number == 1 else site.folder / "before") / "backup.keys"  # older keys do too
        server = site.server(f"s{number}", "--init", "--join-file", keys)
        eventually(lambda started=server: key(started, "agents.join"), "--init has made its tokens")
        other = joined(site, server) if number == 2 else server
        assert weft(other, "snapshot", "restore", backup / "backup.snap") == 0
        for each in server, other:
            eventually(lambda it=each, held=held: key(it, "management.token") == held, "the file follows")
        assert works(server, held)
        assert works(server, services)
        assert admits(server, agents)
        assert not any(works(server, it) for it in revoked)
        eventually(lambda it=server: works(it, key(it, "services.token")), "the server's files work")
        eventually(lambda it=server: admits(it, key(it, "agents.join")), "the server's files work")
        assert server.call("GET", "/v1/kv/round/1", token=held)[0] == 200
        assert server.call("GET", "/v1/agent/connect/ca/leaf/web", token=held)[0] == 200

    with ThreadPoolExecutor() as threads:
        rotation = threads.submit(lambda: [weft(server, "operator", "rotate-key") for _ in range(2)])
        for number in range(5):
            assert weft(other, "backup", site.folder / f"during-{number}") == 0
            assert run(["backup", "verify", str(site.folder / f"during-{number}")]) == 0
    assert rotation.result() == [0, 0]
    assert weft(server, "operator", "rotate-management-token", "--out", site.folder / "held") == 0
    newest = (site.folder / "held").read_text().strip()
    eventually(lambda: key(server, "management.token") == newest, "the file follows")
    assert weft(server, "snapshot", "restore", backup / "backup.snap") == 0
    assert works(server, services)
    eventually(lambda: works(server, newest) and not works(server, held), "the newer token stays")
    assert server.call("GET", "/v1/agent/connect/ca/leaf/web", token=newest)[0] == 200


def backed_up_at(server):
    _, _, text = server.call("GET", "/v1/agent/metrics", token=key(server, "management.token"))
    gauges = {row["Name"]: row["Value"] for row in json.loads(text)["Gauges"]}
    return gauges["weft.snapshot.last_success_timestamp_seconds"]


def test_manuals_hourly_backup_keeps_the_keys_apart_is_watched_and_restores(site):
    def type_at(server, commands):
        """Returns the errors that cron would mail."""
        commands = commands.replace("/opt/weft/bin/", "").replace("/var/lib/weft-server", str(server.data))
        for path in "/etc/weft", "/var/backups":
            commands = commands.replace(path, f"{site.folder}{path}")
        script = f'weft() {{ {shlex.join(map(str, WEFT))} "$@"; }}\n{commands}'
        environment = os.environ | {"WEFT_HTTP_ADDR": server.told["http"]}
        done = subprocess.run(
            ["sh", "-ec", script], env=environment, capture_output=True, text=True, timeout=60
        )
        assert done.returncode == 0, done.stderr
        return done.stderr

    by_hand, cron = backup_commands()
    install_keys, _, restore = typed(RECOVERY, "Restore into new servers")[0].strip().splitlines()[-3:]
    old = site.server("old", "--init")
    eventually(lambda: key(old, "agents.join"), "--init has made its tokens")
    assert backed_up_at(old) == 0
    type_at(old, by_hand)
    assert weft(old, "kv", "put", "kept", "yes") == 0
    began = time.time()
    assert not type_at(old, cron.split(" root ")[1])
    assert {path.suffix for path in (site.folder / "var/backups/weft").iterdir()} == {".snap"}
    saved_at = backed_up_at(old)
    assert began <= saved_at <= time.time()
    old.stop()
    old.start()
    eventually(lambda: backed_up_at(old) == saved_at, "the time outlasts a restart")
    old.kill()

    type_at(old, install_keys)
    new = site.server("new", "--init", "--join-file", site.folder / "etc/weft/server/servers.join")
    eventually(lambda: key(new, "agents.join"), "--init has made its tokens")
    type_at(new, restore)
    assert new.call("GET", "/v1/kv/kept", token=key(old, "management.token"))[0] == 200
