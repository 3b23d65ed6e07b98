"""What the log knows of a token's secret, and what it takes to read it."""

import pytest

from ca.errors import KeyUnusable
from ca.sealing import OperatorKey
from registry.acl.secrets import SecretBox

OLD, NEW = OperatorKey(b"o" * 32), OperatorKey(b"n" * 32)
NONCE = b"\1" * 12
SECRET, ACCESSOR = "5f1d3c3a-secret", "a" * 36


@pytest.mark.invariant("secrets")
def test_secret_is_indexed_by_mac_and_stored_encrypted() -> None:
    box = SecretBox((NEW,), "cluster")
    sealed = box.seal(SECRET, ACCESSOR, NONCE)
    assert sealed.code in box.lookup_hmacs(SECRET)
    assert sealed.code not in box.lookup_hmacs(SECRET + "x")
    assert box.open(sealed, ACCESSOR) == SECRET
    assert SECRET.encode() not in sealed.code + sealed.ciphertext
    assert SECRET not in repr(sealed)


def test_sealed_secret_is_bound_to_cluster_and_accessor() -> None:
    sealed = SecretBox((NEW,), "cluster").seal(SECRET, ACCESSOR, NONCE)
    other = SecretBox((NEW,), "elsewhere")
    assert sealed.code not in other.lookup_hmacs(SECRET)
    with pytest.raises(KeyUnusable, match="damaged, or from another cluster"):
        other.open(sealed, ACCESSOR)
    with pytest.raises(KeyUnusable, match="damaged, or from another cluster"):
        SecretBox((NEW,), "cluster").open(sealed, "b" * 36)


def test_secrets_stay_readable_during_operator_key_rotation() -> None:
    sealed = SecretBox((OLD,), "cluster").seal(SECRET, ACCESSOR, NONCE)
    both = SecretBox((NEW, OLD), "cluster")
    assert sealed.code in both.lookup_hmacs(SECRET)
    assert both.open(sealed, ACCESSOR) == SECRET
    alone = SecretBox((NEW,), "cluster")
    assert sealed.code not in alone.lookup_hmacs(SECRET)
    with pytest.raises(KeyUnusable, match=r"missing key [^;]+; also specify that key"):
        alone.open(sealed, ACCESSOR)


def test_secret_box_requires_a_key() -> None:
    with pytest.raises(KeyUnusable, match="no operator key is configured"):
        SecretBox((), "cluster")
