"""`weft debug` saves what helps, and none of the secrets that were planted."""

import asyncio
import json
import tarfile
import threading

import pytest

from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.registry import running_registry
from tests.support.data_plane.ingress import SHOP
from weft.api_client.client import ApiClient
from weft.telemetry.log_feed import FEED
from weft_cli.program import run
from weft_doctor.debug_bundle import FAILURES_MAX
from weft_doctor.debug_redaction import Redactor

URL = "http://user:PLANTED@127.0.0.1:1/PLANTED?key=PLANTED"
HEADER = {"Header": [{"Name": "x-key", "Exact": "PLANTED"}]}
SERVICE = {
    "Name": "web",
    "ID": "debugged",
    "Port": 8080,
    "Tags": ["v1", "auth.users=PLANTED"],
    "Meta": {"name": "PLANTED"},
    "Check": {"TTL": "1h", "Notes": "PLANTED"},
    "Connect": {"SidecarService": {"Proxy": {"Config": {"client_id": "PLANTED"}}}},
}
CHECK = {
    "Name": "c",
    "Output": "PLANTED",
    "Definition": {"HTTP": URL, "Header": {"Name": ["PLANTED"]}, "Body": "PLANTED"},
}
ROUTE = {"Match": {"HTTP": HEADER}, "Destination": {"RequestHeaders": {"Set": {"x-id": "PLANTED"}}}}
SOURCE = {"Name": "shop", "Description": "PLANTED", "Permissions": [{"Action": "allow", "HTTP": HEADER}]}
WRITES = (
    ("agent/service/register", SERVICE),
    ("agent/check/update/service:debugged", {"Status": "warning", "Output": "PLANTED"}),
    (
        "catalog/register",
        {"Node": "db", "Address": "127.0.0.2", "NodeMeta": {"id": "PLANTED"}, "Check": CHECK},
    ),
    ("kv/PLANTED", "PLANTED"),
    (
        "config",
        {
            "Kind": "proxy-defaults",
            "Name": "global",
            "Config": {"protocol": "http"},
            "Tracing": {"OTLPEndpoint": "http://127.0.0.1:1/PLANTED"},
        },
    ),
    ("config", {"Kind": "service-router", "Name": "web", "Routes": [ROUTE]}),
    ("config", {"Kind": "service-intentions", "Name": "web", "Sources": [SOURCE]}),
    ("config", SHOP),
)


@pytest.fixture(autouse=True)
def journal(tmp_path, monkeypatch):
    """The file that journalctl prints."""
    program, lines = tmp_path / "journalctl", tmp_path / "journal"
    program.write_text(f"#!/bin/sh\nexec /bin/cat {lines}\n")
    program.chmod(0o700)
    lines.touch()
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    return lines


def unpacked(folder):
    (file,) = folder.glob("weft-debug-*.tar.gz")
    assert file.stat().st_mode & 0o777 == 0o600
    with tarfile.open(file) as archive:
        return {it.name.partition("/")[2]: archive.extractfile(it).read().decode() for it in archive}


@pytest.mark.parametrize("policy", ["global-management", "builtin/global-read-only"])
async def test_archive_contains_no_secrets(tmp_path, journal, policy):
    async with running_registry(acl=AclSettings()) as client:
        root = await bootstrap(client)
        token = (await make(client, root, "/v1/acl/token", {"Policies": [{"Name": policy}]}))["SecretID"]
        for path, body in WRITES:
            status, _, said = await client.call("PUT", f"/v1/{path}", body, X_Consul_Token=root)
            assert status == 200, said
        event = {"event": "it failed", "error": f"{URL} Bearer PLANTED {token}", "output": "PLANTED"}
        journal.write_text(f'PLANTED\n{{"message": "PLANTED"}}\n{json.dumps(event)}\n')
        words = ["debug", "--duration=1s", f"--http-addr={client.registry.http}", f"--token={token}"]
        running = asyncio.create_task(asyncio.to_thread(run, words))
        while not running.done():
            FEED(None, "", event)
            await asyncio.sleep(0.05)
        assert running.result() == 0
    files = unpacked(tmp_path)
    for secret in ("PLANTED", root, token, SHOP["PrivateKey"].splitlines()[1]):
        assert [name for name, text in files.items() if secret in text] == []
    (missing,) = json.loads(files["index.json"])["Missing"].values()
    assert "Failed to scrape sidecar " in missing
    assert "debugged-sidecar-proxy: " in missing
    for name, kept in {
        "agent/self.json": '"NodeName": "n1"',
        "agent/services.json": '"v1"',
        "health/state/any.json": '"warning"',
        "config/proxy-defaults.json": '"protocol": "http"',
        "connect/intentions.json": '"shop"',
        "metrics/after.txt": "consul_server_isLeader 1",
        "logs/live.jsonl": "it failed",
        "logs/journal.jsonl": "http://127.0.0.1:1 Bearer",
    }.items():
        assert kept in files[name]


def test_sidecar_that_hangs_does_not_hold_up_the_others(tmp_path, monkeypatch):
    names = ("a", "b", "c")
    all_are_asked = threading.Barrier(len(names))
    answers = {
        "/v1/agent/self": {"Config": {"Datacenter": "dc1", "NodeName": "n1"}},
        "/v1/agent/services": {name: {"ID": name, "Service": name, "Kind": "mesh-gateway"} for name in names},
    }

    def stream_lines(_api, _path, query):
        if "instance" in query:
            all_are_asked.wait(20)
            yield query["instance"].encode()

    monkeypatch.setattr(ApiClient, "get", lambda _api, path, **_query: answers.get(path, {}))
    monkeypatch.setattr(ApiClient, "stream_lines", stream_lines)
    assert run(["debug"]) == 0
    files = unpacked(tmp_path)
    for name in names:
        assert files[f"sidecars/dc1%2Fn1%2F{name}.txt"] == f"dc1/n1/{name}"


def test_unknown_field_is_redacted():
    found = Redactor("").redact_json({"Novel": "x", "SecretID": "x", "Meta": {"pin": 1234}, "Port": 80})
    assert found == {
        "Novel": "[redacted]",
        "SecretID": "[redacted]",
        "Meta": {"pin": "[redacted]"},
        "Port": 80,
    }


def test_journal_is_archived_when_registry_fails(fake, tmp_path, journal, capsys):
    fake.answers(b"No cluster leader", status=500)
    journal.write_text('{"event": "disk full"}\n')
    assert run(["debug"]) == 0
    assert unpacked(tmp_path).keys() == {"index.json", "logs/journal.jsonl"}
    assert len(fake.asked) == FAILURES_MAX
    assert capsys.readouterr().err.count("No cluster leader") == 1


def test_no_archive_is_left_if_nothing_could_be_read(fake, tmp_path, capsys):
    fake.answers(b"ACL not found", status=403)
    assert run(["debug"]) != 0
    assert "ACL not found" in capsys.readouterr().err
    assert not list(tmp_path.glob("*weft-debug*"))
