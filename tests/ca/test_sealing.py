"""The CA's key at rest: what opens it, and what does not."""

import dataclasses

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from ca.errors import KeyUnusable
from ca.sealing import Keyring, OperatorKey, SealedKey

OLD, NEW = OperatorKey(bytes(range(32))), OperatorKey(bytes(32))
KEY = ec.generate_private_key(ec.SECP256R1())
NONCE = b"n" * 12


def sealed() -> SealedKey:
    return Keyring([OLD]).seal(KEY, "cluster", "aa:bb", NONCE)


def test_seal_and_open_round_trip() -> None:
    assert Keyring([OLD]).open(sealed(), "cluster").private_numbers() == KEY.private_numbers()


@pytest.mark.invariant("secrets")
def test_wrong_operator_key_error_shows_both_fingerprints() -> None:
    with pytest.raises(
        KeyUnusable, match=f"encrypted by {OLD.fingerprint}, but this server has {NEW.fingerprint}"
    ):
        Keyring([NEW]).open(sealed(), "cluster")


@pytest.mark.invariant("secrets")
@pytest.mark.parametrize(
    "changes",
    [
        {"key_id": "aa:bc"},
        {"nonce": b"m" * 12},
        {"ciphertext": sealed().ciphertext[:-1] + bytes([sealed().ciphertext[-1] ^ 1])},
        {"ciphertext": b""},
    ],
)
def test_sealed_ca_key_fails_to_decrypt_with_altered_key_id(changes: dict[str, object]) -> None:
    with pytest.raises(KeyUnusable, match="damaged or from another cluster"):
        Keyring([OLD]).open(dataclasses.replace(sealed(), **changes), "cluster")  # type: ignore[arg-type]


@pytest.mark.invariant("secrets")
def test_sealed_ca_key_fails_to_decrypt_in_other_cluster() -> None:
    with pytest.raises(KeyUnusable, match="from another cluster"):
        Keyring([OLD]).open(sealed(), "other")


@pytest.mark.invariant("secrets")
def test_keyring_opens_with_old_key_and_reseals_with_new() -> None:
    both = Keyring([NEW, OLD])
    before = sealed()
    assert not both.is_current(before)
    after = both.seal(both.open(before, "cluster"), "cluster", "aa:bb", b"o" * 12)
    assert both.is_current(after)
    assert Keyring([NEW]).open(after, "cluster").private_numbers() == KEY.private_numbers()


def test_repr_hides_operator_key_and_ciphertext() -> None:
    assert str(bytes(range(32))) not in repr(OLD)
    assert "secret" not in repr(OLD)
    assert repr(sealed().ciphertext) not in repr(sealed())


@pytest.mark.parametrize("size", [0, 16, 31, 33])
def test_an_operator_key_has_32_bytes(size: int) -> None:
    with pytest.raises(KeyUnusable, match="must have 32; create one with"):
        OperatorKey(bytes(size))


def test_an_empty_keyring_is_refused() -> None:
    with pytest.raises(KeyUnusable):
        Keyring([])
