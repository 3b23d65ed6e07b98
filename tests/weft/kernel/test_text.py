"""Files, secrets and PEM give the same result in every usual spelling, or one line with the mend."""

import codecs
import re
import ssl

import pytest
from cryptography.hazmat.primitives import serialization as forms

from registry.identity.server_files import ServerFiles
from registry.replica.peer_tls import PeerContexts
from tests.support.protocols.text_encodings import every_spelling, saved
from weft.api_client.client import ApiClient
from weft.formats.hcl import loads
from weft.kernel import pem
from weft.kernel.clock import SystemClock
from weft.kernel.errors import ConfigError, UsageError
from weft.kernel.files import read_text, read_token
from weft.kernel.text import body_as_utf8, decode
from weft_cli.client import api_options
from weft_cli.commands import server
from weft_cli.program import run

TOKEN = "7c1e52aa-90b3-4d6e-8f21-5a0c3b9d7e44"


@every_spelling
def test_decode_normalizes_bom_and_line_endings(spell):
    assert decode(spell("für\nCafé\n"), "f").rstrip("\n") == "für\nCafé"


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"a\r\nf\xfcr", "line 2: the byte 0xfc is not UTF-8"),
        (codecs.BOM_UTF8 + b"a\n\n\xfc", "line 3: the byte 0xfc is not UTF-8"),
        ("a\nb".encode("utf-16")[:-1], "line 2: the byte 0x62 is not UTF-16"),
        ("für".encode("utf-16-le"), "has NUL bytes .*UTF-16 without a BOM"),
        ("ab".encode("utf-16-be"), "has NUL bytes .*UTF-16 without a BOM"),
        (codecs.BOM_UTF32_LE + "ab".encode("utf-32-le"), "has NUL bytes .UTF-32"),
        (codecs.BOM_UTF32_BE + "ab".encode("utf-32-be"), "has NUL bytes .UTF-32"),
    ],
)
def test_other_encodings_are_refused_with_their_cause(data, says):
    with pytest.raises(ConfigError, match=f"^a.hcl: {says}.*save the file as UTF-8$"):
        decode(data, "a.hcl")


def test_request_body_in_another_encoding_is_refused_with_its_cause():
    with pytest.raises(ConfigError, match="the body: line 1: a byte is not UTF-8"):
        body_as_utf8('{"Name": "für"}'.encode("cp1252"))


def test_a_file_over_its_limit_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="over 3 bytes"):
        read_text(saved(tmp_path / "f", "abcd"), "f", 3)


@every_spelling
def test_token_file_tolerates_bom_and_whitespace(spell, tmp_path):
    assert read_token(saved(tmp_path / "t", spell(f" {TOKEN}\n"))) == TOKEN


def test_token_file_with_comment_is_rejected(tmp_path):
    with pytest.raises(ConfigError, match="ours: must contain one token") as refusal:
        read_token(saved(tmp_path / "ours", f"# billing\n{TOKEN}\n"))
    assert TOKEN not in str(refusal.value)


@every_spelling
def test_empty_token_file_is_rejected(spell, tmp_path):
    with pytest.raises(ConfigError, match="ours: is empty"):
        read_token(saved(tmp_path / "ours", spell("\n")))


def test_carriage_return_in_token_variable_is_stripped(monkeypatch):
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", f"{TOKEN}\r")
    assert api_options.from_environment().token == TOKEN


def test_whitespace_in_address_variable_is_stripped(monkeypatch):
    monkeypatch.setenv("CONSUL_HTTP_ADDR", " 127.0.0.1:9500\r")
    assert api_options.from_environment().registry == "http://127.0.0.1:9500"


@pytest.mark.parametrize("address", ["a b:1", "[::1", '"a:1"', "a..b:1", "a:x"])
def test_invalid_address_error_names_environment_variable(address):
    with pytest.raises(ConfigError, match="CONSUL_HTTP_ADDR"):
        ApiClient(address)


def test_non_utf8_argument_gives_one_line_error(capsys):
    assert run(["services", "register", "--name", "caf\udce9"]) == 2
    assert capsys.readouterr().err == "weft: --name is not UTF-8; set the terminal to UTF-8\n"


@every_spelling
def test_server_config_file_tolerates_bom(spell, tmp_path):
    file = saved(tmp_path / "server.toml", spell('node_name = "s7"\ndata_dir = "d"\n'))
    assert server.command.make_context("server", ["--config-file", str(file)]).params["node_name"] == "s7"


@pytest.mark.parametrize(
    "line", ['http_port = "many"', "data_dir = 7", 'data_dir = "a\\u0000"', "http_port = 70000"]
)
def test_invalid_setting_error_includes_file_and_key(line, tmp_path):
    with pytest.raises(ConfigError, match=f"s.toml: {line.split()[0]} "):
        server.command.make_context("server", ["--config-file", str(saved(tmp_path / "s.toml", line))])


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ('// ours\n{"a": 1}', "line 1, column 1: JSON has no comments"),
        ('[{"a": 1}]', "is a JSON list"),
        ('{"a": 1,\n}', "not valid JSON"),
    ],
)
def test_invalid_json_gets_json_specific_error(text, says):
    with pytest.raises(UsageError, match=re.escape(says)):
        loads(text)


@pytest.fixture
def material(tmp_path, monkeypatch):
    """The root, the certificate and the key of a server."""
    monkeypatch.chdir(tmp_path)
    assert run(["tls", "ca", "create"]) == run(["tls", "cert", "create", "--node", "s1"]) == 0
    return [tmp_path / it for it in ("weft-server-ca.pem", "dc1-server-s1.pem", "dc1-server-s1-key.pem")]


@every_spelling
def test_tls_files_tolerate_non_ascii_comments(spell, material):
    clean = ServerFiles(*material, "server.dc1.weft", SystemClock()).current()
    for path in material:
        saved(path, spell(f"# Größe: 256\n{path.read_text()}"))
    files = ServerFiles(*material, "server.dc1.weft", SystemClock())
    assert files.current() == clean
    assert len(PeerContexts(files.current, "dc1").for_client().get_ca_certs()) == 1


def test_certificates_are_read_from_bundles_der_and_commented_pem(material):
    root, leaf, key = (path.read_bytes() for path in material)
    assert pem.certificates(b"f\xfcr\n" + leaf + key + root, "f") == leaf + root
    assert pem.private_key(leaf + key, "f") == key
    assert pem.certificates(ssl.PEM_cert_to_DER_cert(root.decode()), "f") == root
    assert pem.certificates(b"# " + leaf.replace(b"\n", b"\n# ") + b"\n" + root, "f") == root
    with pytest.raises(ConfigError, match="has no END"):
        pem.certificates(leaf + root[:200], "f")


@pytest.mark.parametrize(
    ("encoding", "form"), [("PEM", "PKCS8"), ("PEM", "TraditionalOpenSSL"), ("DER", "PKCS8")]
)
def test_encrypted_key_gets_specific_error(material, encoding, form):
    key = forms.load_pem_private_key(material[2].read_bytes(), None)
    how = getattr(forms.Encoding, encoding), getattr(forms.PrivateFormat, form)
    plain = pem.private_key(key.private_bytes(*how, forms.NoEncryption()), "f")
    assert forms.load_pem_private_key(plain, None).public_key() == key.public_key()
    with pytest.raises(ConfigError, match="the key is encrypted"):
        pem.private_key(key.private_bytes(*how, forms.BestAvailableEncryption(b"word")), "f")
