"""`weft ca` against a real registry."""

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from ca.operator_key import generate_file
from tests.support.forking import WEFT
from tests.support.real_processes.dev import running_dev
from tests.support.refusals import id_in
from weft.api_client.client import ApiClient
from weft_cli.program import run

pytestmark = pytest.mark.system


def test_ca_commands_list_configure_and_rotate_roots(capsys: pytest.CaptureFixture[str]) -> None:
    with running_dev() as dev:

        def weft(*arguments: str, code: int = 0) -> str:
            assert run(["ca", *arguments, "--http-addr", dev.http]) == code
            told = capsys.readouterr()
            return told.out + told.err

        assert "72h" in weft("get-config")
        changed = json.loads(
            weft("set-config", "--leaf-ttl", "24h", "--csr-per-second", "50", "--format", "json")
        )
        assert changed["Config"]["LeafCertTTL"] == "24h"
        assert changed["Config"]["CSRMaxPerSecond"] == 50
        assert "LeafCertTTL 1s" in weft("set-config", "--leaf-ttl", "1s", code=1)
        told = weft("rotate")
        assert re.search(r"Active root: ([0-9a-f]{2}:){19}", told)
        assert "is trusted until" in told
        assert weft("roots").count("Weft CA") == 2
        assert "a rotation is under way" in weft("rotate", code=1)


def test_wrong_operator_key_gives_one_line_error(tmp_path: Path, make_key: Callable[[str], Path]) -> None:
    data = tmp_path / "data"
    with running_dev("--ca-key-file", str(make_key("right")), data_dir=data):
        pass
    flags = ["dev", "--http-port", "0", "--grpc-port", "0", "--data-dir", str(data)]
    wrong = [*WEFT, *flags, "--ca-key-file", str(make_key("wrong"))]
    ended = subprocess.run(wrong, capture_output=True, text=True, timeout=30, check=False)
    assert ended.returncode == 1
    (line,) = ended.stderr.splitlines()
    assert line.startswith("weft: operator key: the CA's key is encrypted by")


@pytest.fixture
def make_key(tmp_path: Path) -> Callable[[str], Path]:
    def make(name: str) -> Path:
        generate_file(tmp_path / name)
        return tmp_path / name

    return make


@pytest.mark.peer("openssl")
def test_ca_moves_under_a_root_of_plain_openssl_and_back(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def openssl(line):
        done = subprocess.run(["openssl", *line.split()], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    openssl("req -x509 -newkey rsa:2048 -nodes -keyout root.key -out root.pem -subj /CN=Root -days 400")
    with running_dev() as dev:

        def weft(line, code=0):
            assert run(["ca", *line.split(), "--http-addr", dev.http]) == code
            return "".join(capsys.readouterr())

        assert run(["snapshot", "save", "before.snap", "--http-addr", dev.http]) == 0
        capsys.readouterr()
        Path("ca.csr").write_text(weft("csr"))
        openssl(
            "x509 -req -in ca.csr -CA root.pem -CAkey root.key -copy_extensions copy -days 90 -out ca.pem"
        )
        openssl("crl2pkcs7 -nocrl -certfile root.pem -certfile ca.pem -outform DER -out chain.p7b")
        assert "the chain is incomplete" in weft("install-chain ca.pem", code=1)
        assert "root.key: holds a private key" in weft("install-chain ca.pem root.key", code=2)
        assert "Installed the chain." in weft("install-chain root.pem ca.pem")
        assert json.loads(weft("install-chain chain.p7b --format json"))["Changed"] is False
        assert "CN=Root" in weft("roots")
        leaf = ApiClient(dev.http, "").get("/v1/agent/connect/ca/leaf/web")
        Path("leaf.pem").write_text(leaf["CertPEM"])
        assert leaf["CertPEM"].count("BEGIN") == 2  # with the cross-signature
        openssl("verify -purpose sslclient -CAfile root.pem -untrusted ca.pem leaf.pem")
        restore = ["snapshot", "restore", "before.snap", "--http-addr", dev.http]
        assert run(restore) == 1, "the replaced root would sign again"
        assert run([*restore, "--accept", id_in(capsys.readouterr().err)]) == 0
        assert "warning: the snapshot has no external chain" in capsys.readouterr().err
        assert "Installed the chain." in weft("install-chain chain.p7b")
        assert "rotate --self-signed" in weft("rotate", code=1)
        assert "Active root" in weft("rotate --self-signed")
        assert "ExternalChain" not in weft("get-config")
