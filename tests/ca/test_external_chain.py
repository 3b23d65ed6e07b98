"""A chain is accepted exactly if OpenSSL accepts the mesh's leaves through it."""

from datetime import UTC, datetime, timedelta
from itertools import permutations

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID as Purpose

from ca.authority import issue_leaf_for_key, twin_root
from ca.bundle import der_to_pem
from ca.errors import ChainRefused
from ca.external_chain import build_chain, chain_end, chain_warnings, check_chain
from ca.provider import private_pem
from tests.support.identity.external_ca import ExternalAuthority, named, new_key, openssl_refusal, pem
from weft.identity.spiffe import SpiffeId

DOMAIN = "1234.consul"
DAY = timedelta(days=1)
KEY = new_key()
URI, DNS = x509.UniformResourceIdentifier, x509.DNSName
SIGNS_ONLY_DATA = x509.KeyUsage(True, *[False] * 8)


def permits(*names):
    return x509.NameConstraints(names, None)


def directory(text):
    return x509.DirectoryName(x509.Name.from_rfc4514_string(text))


def chain_of(*issuing_extensions, root=None, issuing=None, **ours):
    top = ExternalAuthority.root(**root or {})
    middle = top.subordinate(*issuing_extensions, **issuing or {})
    signed = middle.certify(named("Mesh"), KEY.public_key(), *ours.pop("extensions", ()), **ours)
    return [signed, middle.certificate, top.certificate]


def accept(offered):
    now = datetime.now(UTC)
    chain = build_chain(offered, [KEY.public_key()], now)
    check_chain(chain, DOMAIN, now, 12 * DAY)
    return chain


def verdict_of_openssl(chain):
    now, key = datetime.now(UTC), new_key()
    twin = twin_root(DOMAIN, chain[0], KEY, 1, now, now + DAY)
    leaf = issue_leaf_for_key(twin, KEY, key.public_key(), SpiffeId(DOMAIN, "dc1", "web"), 2, now)
    sent = der_to_pem(leaf.leaf_der) + pem(*chain[:-1])
    return openssl_refusal(sent, private_pem(key).decode(), pem(chain[-1]))


GOOD = {
    "plain": chain_of,
    "rsa root": lambda: chain_of(root={"key": rsa.generate_private_key(65537, 2048)}),
    "exact path lengths": lambda: chain_of(
        root={"path_length": 2}, issuing={"path_length": 1}, path_length=0
    ),
    "own key id": lambda: chain_of(key_id=b"\x01" * 32),
    "both purposes": lambda: chain_of(x509.ExtendedKeyUsage([Purpose.SERVER_AUTH, Purpose.CLIENT_AUTH])),
    "permits the domain": lambda: chain_of(permits(URI(DOMAIN))),
    "permits its parent": lambda: chain_of(permits(URI(".consul"))),
    "constrains only hosts": lambda: chain_of(permits(DNS("example.com"))),
    "policy required below the leaves": lambda: chain_of(x509.PolicyConstraints(3, None)),
}
# The verdicts of Go 1.26 and Java 17.
REFUSED_BY_OTHERS = {
    "so Go refuses": lambda: chain_of(permits(directory("O=EXAMPLE"))),
    "so Go and Java refuse": lambda: chain_of(x509.PolicyConstraints(2, None)),
}
BAD = {
    "is not a CA certificate": lambda: chain_of(ca=False),
    "may not sign certificates": lambda: chain_of(extensions=[SIGNS_ONLY_DATA]),
    "has path length 0, but the chain needs 1": lambda: chain_of(issuing={"path_length": 0}),
    "has path length 1, but the chain needs 2": lambda: chain_of(root={"path_length": 1}),
    "lacks serverAuth": lambda: chain_of(x509.ExtendedKeyUsage([Purpose.CLIENT_AUTH])),
    f"permit URI:{DOMAIN}": lambda: chain_of(permits(URI("example.com"))),
    "excludes URI:.consul": lambda: chain_of(x509.NameConstraints(None, [URI(".consul")])),
    "permits only dirName:O=Other": lambda: chain_of(permits(directory("O=Other"))),
    "critical extension 1.2.3": lambda: chain_of(
        x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3"), b"\x05\x00")
    ),
    "CN=Issuing.* expired at": lambda: chain_of(issuing={"life": -DAY}),
    "is not valid before": lambda: chain_of(begins=datetime.now(UTC) + DAY),
}


@pytest.mark.parametrize("case", GOOD)
def test_chain_that_openssl_accepts_is_accepted(case):
    chain = GOOD[case]()
    assert verdict_of_openssl(chain) == ""
    assert accept(chain) == chain
    assert not list(chain_warnings(chain))


@pytest.mark.parametrize("cause", REFUSED_BY_OTHERS)
def test_chain_that_only_other_verifiers_refuse_is_a_warning(cause):
    chain = REFUSED_BY_OTHERS[cause]()
    assert verdict_of_openssl(chain) == ""
    (warning,) = chain_warnings(accept(chain))
    assert cause in warning


@pytest.mark.parametrize("cause", BAD)
def test_chain_that_openssl_refuses_is_refused_with_its_cause(cause):
    chain = BAD[cause]()
    assert verdict_of_openssl(chain)
    with pytest.raises(ChainRefused, match=cause):
        accept(chain)


def test_order_duplicates_and_strangers_do_not_matter():
    chain, stranger = chain_of(), ExternalAuthority.root(name="Other").certificate
    for offered in permutations([*chain, stranger]):
        assert accept([*offered, chain[1]]) == chain


def test_chain_ends_with_its_first_certificate_to_expire_and_must_last():
    chain = chain_of(root={"life": 13 * DAY})
    assert chain_end(accept(chain)) == chain[2].not_valid_after_utc
    with pytest.raises(ChainRefused, match=r"CN=Root.* expires too soon"):
        accept(chain_of(root={"life": 11 * DAY}))


def test_missing_root_is_a_warning():
    chain = chain_of()[:2]
    assert accept(chain) == chain
    (warning,) = chain_warnings(chain)
    assert 'does not include "CN=Root,O=Example"' in warning


def test_missing_issuer_or_gap_is_refused():
    ours, _, root = chain_of()
    for offered in [ours], [ours, root]:
        with pytest.raises(ChainRefused, match='incomplete: the certificate of "CN=Issuing'):
            accept(offered)
    top = ExternalAuthority.root()
    low = top.subordinate(name="Policy").subordinate()
    with pytest.raises(ChainRefused, match='incomplete: the certificate of "CN=Policy'):
        accept([low.certify(named("Mesh"), KEY.public_key()), low.certificate, top.certificate])


def test_issuer_with_the_same_name_and_key_id_but_another_key_is_refused():
    ours, issuing, _ = chain_of()
    key_id = issuing.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
    other = ExternalAuthority.root()
    with pytest.raises(ChainRefused, match="is not from the given"):
        accept([ours, other.subordinate(key_id=key_id).certificate, other.certificate])


def test_chain_for_another_key_is_refused():
    with pytest.raises(ChainRefused, match="no certificate is for this CA's key"):
        accept(chain_of()[1:])
