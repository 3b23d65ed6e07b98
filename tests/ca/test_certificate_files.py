"""Certificates are read in every form in which a CA hands them out."""

import base64
import json

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from ca.authority import signing_request
from ca.certificate_files import FILE_BYTES_MAX, read_certificates
from ca.errors import ChainRefused
from ca.provider import private_pem
from tests.support.identity.external_ca import ExternalAuthority, pem

ROOT = ExternalAuthority.root()
BOTH = [ROOT.subordinate().certificate, ROOT.certificate]
TEXT = pem(*BOTH)
PKCS7 = pkcs7.serialize_certificates(BOTH, Encoding.PEM)
FORMS = {
    "pem": TEXT.encode(),
    "crlf": TEXT.replace("\n", "\r\n").encode(),
    "bom": TEXT.encode("utf-8-sig"),
    "utf-16": TEXT.encode("utf-16"),
    "with text": f"subject=CN = Issuing\n{TEXT}\nRegards".encode(),
    "json": json.dumps({"ca_chain": [pem(it) for it in BOTH]}).encode(),
    "pkcs7": PKCS7,
    "pkcs7 labelled as certificate": PKCS7.replace(b" PKCS7-", b" CERTIFICATE-"),
    "pkcs7 der": pkcs7.serialize_certificates(BOTH, Encoding.DER),
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_certificates(form):
    assert set(read_certificates(FORMS[form])) == set(BOTH)


def test_der_is_read_plain_and_as_base64():
    der = ROOT.certificate.public_bytes(Encoding.DER)
    assert read_certificates(der) == read_certificates(base64.encodebytes(der)) == [ROOT.certificate]


def test_trust_settings_of_openssl_are_skipped():
    server_auth = bytes.fromhex("300c300a06082b06010505070301")  # from `openssl x509 -addtrust serverAuth`
    body = base64.encodebytes(ROOT.certificate.public_bytes(Encoding.DER) + server_auth)
    text = b"-----BEGIN TRUSTED CERTIFICATE-----\n%b-----END TRUSTED CERTIFICATE-----\n" % body
    assert read_certificates(text) == [ROOT.certificate]


REFUSED = {
    "holds no certificate": b"",
    "as PEM, DER or PKCS#7": b"\x30\x82\xff",
    "certificate 2 is damaged": TEXT.encode()[:-200],
    "holds a private key": TEXT.encode() + private_pem(ROOT.key),
    "is a signing request": signing_request("dc1.weft", ROOT.key).public_bytes(Encoding.PEM),
    "has over": b" " * (FILE_BYTES_MAX + 1),
}


@pytest.mark.parametrize("cause", REFUSED)
def test_other_content_is_refused_with_its_cause(cause):
    with pytest.raises(ChainRefused, match=cause):
        read_certificates(REFUSED[cause])
