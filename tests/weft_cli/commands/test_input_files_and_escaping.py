"""Commands take the files that people bring, and print users' text as text."""

import base64
import json
import re

import pytest

from tests.support.protocols.text_encodings import every_spelling, saved
from tests.support.real_processes.dev import running_dev
from tests.support.sources import sources
from weft.telemetry.logs import _renderer
from weft_cli.program import run

ODD = "one\nFORGED \x1b[2J\x9b\u202e\rend"
RAW = re.compile("[\x1b\x9b\u202e\r]|^FORGED", re.M)
TOKEN = "1d9f4c70-62ab-4e35-b8d1-0c7a5e3f9b26"


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    token = saved(tmp_path_factory.mktemp("token") / "token", TOKEN)
    with running_dev(
        "--acl", "--acl-default-policy", "allow", "--management-token-file", str(token)
    ) as found:
        yield found


@pytest.fixture
def weft(dev, capsys, tmp_path):
    """FILE in a word stands for a file with that content."""

    def call(*words, file=b"", code=0):
        path = saved(tmp_path / "given", file if isinstance(file, str | bytes) else json.dumps(file))
        ended = run(
            [*(it.replace("FILE", str(path)) for it in words), "--http-addr", dev.http, "--token", TOKEN]
        )
        said = "".join(capsys.readouterr())
        assert code in (ended, None), said
        return said

    return call


@every_spelling
def test_service_file_tolerates_bom(weft, spell):
    assert (
        weft("services", "register", "FILE", file=spell('{"Name": "mill",\n"Port": 7}\n'))
        == "Registered: mill\n"
    )


def test_service_file_accepts_uppercase_keys(weft):
    assert weft("services", "register", "FILE", file={"NAME": "kiln"}) == "Registered: kiln\n"


def test_service_file_accepts_capitalized_service_wrapper(weft):
    assert weft("services", "register", "FILE", file={"Service": {"Name": "forge"}}) == "Registered: forge\n"


def test_hcl_service_file_registers_its_check(weft, dev):
    weft("services", "register", "FILE", file='service {\n name = "loom"\n checks { ttl = "9m" }\n}')
    assert len(dev.ok("GET", "/v1/health/checks/loom")) == 1


def test_top_level_check_is_registered_with_service(weft, dev):
    weft(
        "services",
        "register",
        "FILE",
        file={"service": {"name": "dye"}, "check": {"name": "vat", "ttl": "9m"}},
    )
    assert "vat" in dev.ok("GET", "/v1/agent/checks")


def test_file_with_two_services_registers_both(weft):
    said = weft("services", "register", "FILE", file='services = [{ name = "warp" }, { name = "woof" }]')
    assert said == "Registered: warp\nRegistered: woof\n"


def test_registry_rejection_names_file_and_service(weft):
    said = weft("services", "register", "FILE", file={"name": "late", "address": "a" * 600}, code=1)
    assert 'given: service "late": Address' in said


def test_invalid_service_prevents_registration_of_whole_file(weft, dev):
    text = 'services = [{ name = "early" }, { name = "late" address = "a\\tb" }]'
    assert 'given: service "late": Address' in weft("services", "register", "FILE", file=text, code=2)
    assert "early" not in dev.ok("GET", "/v1/agent/services")


@every_spelling
def test_kv_import_tolerates_bom(weft, spell):
    weft("kv", "delete", "é")
    weft("kv", "import", "@FILE", file=spell('[{"key": "é",\n"value": "eHk="}]\n'))
    assert weft("kv", "get", "é") == "xy\n"


@pytest.mark.parametrize("flags", [2.5, -1, True, 2**64])
def test_kv_import_with_invalid_flags_writes_nothing(weft, flags):
    rows = [{"key": "before", "value": ""}, {"key": "k", "flags": flags, "value": ""}]
    assert "given: item 2: flags of key k must be an unsigned 64-bit integer" in weft(
        "kv", "import", "@FILE", file=rows, code=2
    )
    assert "no key" in weft("kv", "get", "before", code=1)


def test_kv_import_keeps_double_slashes_in_keys(weft):
    rows = [{"key": "s//t", "flags": 0, "value": "MQ=="}, {"key": "s/t", "flags": 2**64 - 1, "value": "Mg=="}]
    weft("kv", "import", "@FILE", file=rows)
    assert json.loads(weft("kv", "export", "s/")) == rows


def test_kv_import_accepts_line_wrapped_base64(weft):
    weft("kv", "import", "@FILE", file=[{"key": "long", "value": base64.encodebytes(b"w" * 99).decode()}])
    assert weft("kv", "get", "long") == "w" * 99 + "\n"


def test_kv_import_batches_keys_into_few_requests(weft, dev):
    sizes = [1] * 200 + [200_000, 200_000, 512 * 1024]
    rows = [{"key": f"m/{n:03}", "value": base64.b64encode(bytes(it)).decode()} for n, it in enumerate(sizes)]
    assert weft("kv", "import", "@FILE", file=rows).endswith("203 of 203 keys are imported\n")
    found = dev.ok("GET", "/v1/kv/m/?recurse")
    assert [it["Value"] for it in found] == [it["value"] for it in rows]
    assert len({it["ModifyIndex"] for it in found}) == 6


def test_intention_list_escapes_newline_in_description(weft):
    source = {"Name": "a", "Action": "deny", "Description": ODD}
    weft("config", "write", "FILE", file={"Kind": "service-intentions", "Name": "odd", "Sources": [source]})
    _, row = weft("intention", "list").splitlines()
    assert r"one\nFORGED" in row


def test_services_list_escapes_control_characters_in_tags(weft):
    weft("services", "register", "--name", "tagged", "--tag", ODD)
    assert r"\x1b[2J" in weft("services", "list")


def test_commands_escape_terminal_control_sequences(weft, dev, monkeypatch):
    check = {"TTL": "9m", "Notes": ODD}
    service = {"Name": "odd", "Port": 1, "Tags": [ODD], "Meta": {"a": ODD}, "Check": check}
    dev.register(service | {"Connect": {"SidecarService": {"Checks": []}}})
    dev.ok("PUT", "/v1/agent/check/update/service:odd", {"Status": "critical", "Output": ODD[4:]})
    said = weft("kv", "import", "@FILE", file=[{"key": ODD, "value": ""}])
    said += weft("kv", "put", "odd", "\x1b[2J") + weft(
        "maint", "--enable", "--service", "odd", "--reason", ODD
    )
    for kind in (("policy", "create", "odd", "--rules", 'operator = "read"'), ("token", "create")):
        said += weft("acl", *kind, "--description", ODD)
    said += weft("services", "deregister", ODD, code=1) + weft("kv", "export")
    lists = "services list,catalog services,catalog instances odd,catalog nodes,kv list,acl policy list"
    for line in f"{lists},acl policy read odd,acl token list,intention list,maint,graph,proxies,doctor".split(
        ","
    ):
        for form in ((), ("--format", "json")):
            said += weft(*line.split(), *form, code=None if line == "doctor" else 0)
    assert said.count(r"\x1b[2J") >= 10
    assert not RAW.search(said)
    assert weft("kv", "get", "odd") == "\x1b[2J\n", "a pipe gets the value"
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert weft("kv", "get", "odd") == "\\x1b[2J\n"


def test_commands_print_only_through_output_module():
    prints = re.compile(r"echo\(|(?<![\w.])print\(|std(out|err)\.write")
    found = {
        it.path.name for it in sources("weft_cli", "weft_doctor", "weft_migrate") if prints.search(it.text)
    }
    # progress.py escapes its own line.
    assert found == {"output.py", "progress.py", "program.py", "process.py"}


@pytest.mark.parametrize("style", ["text", "json"])
def test_log_renderer_escapes_control_characters(style):
    line = _renderer(False, style)(None, "info", {"event": ODD, "output": "\x1b[2J", "tags": [ODD]})
    assert "FORGED" in line
    assert not RAW.search(line)
