"""The credential: its document, its file and what messages about it never say."""

from pathlib import Path

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.identity.pki import Domain
from weft.identity.credential import METADATA_KEY, Credential, load, new_secret, parse_metadata, secret_digest
from weft.kernel.errors import ConfigError, EnvironmentProblem

SECRET = new_secret(bytes(range(32)))
CREDENTIAL = Credential(
    "dc1/node-1/orders-1", SECRET, Domain().root_pem.decode(), ("127.0.0.1:8502", "[::1]:8502"), "dc1.weft"
)


def test_credential_round_trips_through_json() -> None:
    assert Credential.from_json(CREDENTIAL.to_json()) == CREDENTIAL
    assert set(orjson.loads(CREDENTIAL.to_json())) == {
        "InstanceKey",
        "Secret",
        "RegistryCAPEM",
        "RegistryAddresses",
        "TrustDomain",
    }


def test_the_secret_is_not_in_the_repr() -> None:
    assert SECRET not in repr(CREDENTIAL)
    assert CREDENTIAL.instance_key in repr(CREDENTIAL)


@pytest.mark.invariant("secrets")
def test_credential_file_requires_owner_only_permissions(tmp_path: Path) -> None:
    path = tmp_path / "credential.json"
    CREDENTIAL.write(path)
    assert path.stat().st_mode & 0o777 == 0o600
    assert load(path) == CREDENTIAL
    path.chmod(0o604)
    with pytest.raises(ConfigError, match=f"chmod 600 {path}"):
        load(path)


def test_error_names_missing_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"nowhere\.json"):
        load(tmp_path / "nowhere.json")
    with pytest.raises(EnvironmentProblem, match="exist"):
        CREDENTIAL.write(tmp_path / "no" / "where.json")


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("InstanceKey", "orders-1"),
        ("InstanceKey", "dc1/node 1/orders-1"),
        ("InstanceKey", "dc1/n/" + "x" * 600),
        ("InstanceKey", None),
        ("Secret", "short"),
        ("Secret", SECRET + "\n"),
        ("Secret", 7),
        ("RegistryCAPEM", "none"),
        ("RegistryAddresses", []),
        ("RegistryAddresses", ["127.0.0.1"]),
        ("RegistryAddresses", ["127.0.0.1:70000"]),
        ("RegistryAddresses", ["http://x:1"]),
        ("RegistryAddresses", [1]),
        ("RegistryAddresses", "127.0.0.1:8502"),
        ("RegistryAddresses", ["a:1"] * 17),
        ("TrustDomain", "DC1"),
    ],
)
def test_error_names_invalid_field_without_secret(field: str, value: object) -> None:
    document = orjson.loads(CREDENTIAL.to_json()) | {field: value}
    with pytest.raises(ConfigError, match=field) as caught:
        Credential.from_json(orjson.dumps(document))
    assert SECRET not in str(caught.value)


@pytest.mark.parametrize("document", [b"", b"[]", b"\xff", b'"x"', b'{"InstanceKey": "dc1/a/b"'])
def test_malformed_credential_json_is_rejected(document: bytes) -> None:
    with pytest.raises(ConfigError, match="register"):
        Credential.from_json(document)


def test_grpc_metadata_round_trips() -> None:
    key, value = CREDENTIAL.metadata()
    assert key == METADATA_KEY
    assert parse_metadata(value) == (CREDENTIAL.instance_key, SECRET)


@pytest.mark.parametrize(
    "value", ["", SECRET, f"dc1/n/s {SECRET} ", f"dc1/n/s  {SECRET}", "dc1/n/s ", "x" * 9999]
)
def test_malformed_metadata_is_refused_without_quoting_it(value: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_metadata(value)
    assert SECRET not in str(caught.value)


def test_secret_digest_is_deterministic_and_distinct() -> None:
    other = new_secret(bytes(32))
    assert secret_digest(SECRET) == secret_digest(SECRET) != secret_digest(other)
    assert len(secret_digest(SECRET)) == 32


def test_new_secret_requires_32_random_bytes() -> None:
    with pytest.raises(ValueError, match="32"):
        new_secret(b"few")


@given(st.text(max_size=700) | st.tuples(st.text(max_size=30), st.text(max_size=50)).map(" ".join))
def test_arbitrary_metadata_parses_or_fails_without_leaking_secret(value: str) -> None:
    try:
        key, secret = parse_metadata(value)
    except ConfigError as error:
        assert len(value) < 8 or value not in str(error)
    else:
        assert f"{key} {secret}" == value
        assert key.count("/") >= 2
