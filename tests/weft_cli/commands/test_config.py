"""`weft config`, against a real registry."""

import io
import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.real_processes.dev import Dev, running_dev
from weft_cli.program import run

Weft = Callable[..., str]
EXAMPLES = Path(__file__).resolve().parents[3] / "examples" / "config"


@pytest.fixture(scope="module")
def dev() -> Iterator[Dev]:
    with running_dev("--node-name", "n1") as found:
        yield found


@pytest.fixture
def weft(dev: Dev, capsys: pytest.CaptureFixture[str]) -> Weft:
    def call(*arguments: str, code: int = 0) -> str:
        assert run(["config", *arguments, "--http-addr", dev.http]) == code
        told = capsys.readouterr()
        return told.out if code == 0 else told.out + told.err

    return call


def test_entries_are_written_read_listed_and_deleted(weft: Weft) -> None:
    files = [str(EXAMPLES / f"{kind}.hcl") for kind in ("service-resolver", "service-splitter")]
    assert weft("write", *files) == (
        "Config entry written: service-resolver/orders\nConfig entry written: service-splitter/orders\n"
    )
    found = json.loads(weft("read", "service-resolver", "orders"))
    assert found["DefaultSubset"] == "v1"
    assert "orders" in weft("list", "service-splitter")
    assert "nothing" not in weft("list", "service-splitter", "--filter", "Name == orders")
    assert [it["Kind"] for it in json.loads(weft("list", "--filter", "Name == orders", "--format=json"))] == [
        "service-resolver",
        "service-splitter",
    ]
    weft("list", "--filter", "Name ==", code=1)
    index = str(found["ModifyIndex"])
    assert "does not match modify index" in weft("write", files[0], "--cas", code=1)
    weft("write", files[0], "--cas", "--modify-index", index)
    assert "does not have a subset" in weft("delete", "service-resolver", "orders", code=1)
    for kind in ("service-splitter", "service-resolver"):
        assert "deleted" in weft("delete", kind, "orders")
    assert "no config entry" in weft("read", "service-resolver", "orders", code=1)


@pytest.mark.parametrize("index", ["0", "1"])
def test_modify_index_without_cas_changes_nothing(weft: Weft, dev: Dev, tmp_path: Path, index: str) -> None:
    entry = {"Kind": "service-defaults", "Name": "guarded", "Protocol": "http"}
    dev.ok("PUT", "/v1/config", entry)
    file = tmp_path / "guarded.json"
    file.write_text(json.dumps(entry | {"Protocol": "grpc"}))
    for words in (("write", str(file)), ("delete", "service-defaults", "guarded")):
        assert "--modify-index needs --cas" in weft(*words, "--modify-index", index, code=2)
    assert dev.ok("GET", "/v1/config/service-defaults/guarded")["Protocol"] == "http"
    weft("delete", "service-defaults", "guarded")


def test_config_write_reads_entry_from_stdin(weft: Weft, monkeypatch: pytest.MonkeyPatch) -> None:
    text = io.TextIOWrapper(io.BytesIO(b'{"kind": "service-defaults", "name": "web", "protocol": "http"}'))
    monkeypatch.setattr("sys.stdin", text)
    assert weft("write", "-") == "Config entry written: service-defaults/web\n"


@pytest.mark.parametrize(
    ("text", "code", "says"),
    [
        ('Kind = "service-defaults"\nName = "web"\nProtokol = "http"', 1, 'invalid config key "Protokol"'),
        ('Kind = "service-defaults"\nName = "web"\nProtocol = "udp"', 1, "Protocol: 'udp' must be one of"),
        ('Kind = "file-system-certificate"\nName = "web"', 1, "not supported yet"),
        ('Name = "web"', 2, "has no Kind"),
        ("Kind = = 1", 2, "line 1"),
    ],
)
def test_invalid_entry_error_names_file(weft: Weft, tmp_path: Path, text: str, code: int, says: str) -> None:
    file = tmp_path / "entry.hcl"
    file.write_text(text)
    told = weft("write", str(file), code=code)
    assert says in told
    assert "entry.hcl" in told


def test_missing_file_is_reported(weft: Weft) -> None:
    assert "cannot be read" in weft("write", "/nowhere/entry.hcl", code=1)
