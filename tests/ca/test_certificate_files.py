"""Certificates are read in every form in which a CA hands them out."""

import base64
import json
import textwrap

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from ca.authority import signing_request
from ca.certificate_files import FILE_BYTES_MAX, read_certificates
from ca.provider import private_pem
from tests.support.identity.external_ca import ExternalAuthority, pem
from weft.kernel.errors import UsageError
from weft.kernel.pem import certificates

ROOT = ExternalAuthority.root()
BOTH = [ROOT.subordinate().certificate, ROOT.certificate]
TEXT = pem(*BOTH)
OTHER = pem(ExternalAuthority.root().certificate)
PKCS7 = pkcs7.serialize_certificates(BOTH, Encoding.PEM)
FORMS = {
    "pem": TEXT.encode(),
    "crlf": TEXT.replace("\n", "\r\n").encode(),
    "bom": TEXT.encode("utf-8-sig"),
    "utf-16": TEXT.encode("utf-16"),
    "with text": f"subject=CN = Issuing\n{TEXT}\nRegards".encode(),
    "with text in cp1252": f"Grüße\n{TEXT}".encode("cp1252"),
    "with a commented block": f"{textwrap.indent(OTHER, '# ')}{TEXT}".encode(),
    "with a commented BEGIN": f"#{OTHER}{TEXT}".encode(),
    "json": json.dumps({"ca_chain": [pem(it) for it in BOTH]}).encode(),
    "pkcs7": PKCS7,
    "pkcs7 labelled as certificate": PKCS7.replace(b" PKCS7-", b" CERTIFICATE-"),
    "pkcs7 der": pkcs7.serialize_certificates(BOTH, Encoding.DER),
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_certificates(form):
    assert read_certificates(FORMS[form], "f") == BOTH
    assert certificates(FORMS[form], "f") == TEXT.encode()


def test_pkcs7_gives_the_chain_from_its_leaf_up():
    backwards = pkcs7.serialize_certificates(BOTH[::-1], Encoding.PEM)
    assert read_certificates(backwards, "f") == BOTH


@pytest.mark.parametrize("read", [read_certificates, certificates])
def test_second_certificate_is_refused_wherever_it_is_cut_off(read):
    first, second = (pem(given).encode() for given in BOTH)
    for kept in range(len("-----B"), len(second) - 1):
        with pytest.raises(UsageError, match="has no END"):
            read(first + second[:kept], "f")
    with pytest.raises(UsageError, match="has no BEGIN"):
        read(first + second[1:], "f")


def test_der_is_read_plain_and_as_base64():
    der = ROOT.certificate.public_bytes(Encoding.DER)
    assert (
        read_certificates(der, "f") == read_certificates(base64.encodebytes(der), "f") == [ROOT.certificate]
    )


def test_trust_settings_of_openssl_are_skipped():
    server_auth = bytes.fromhex("300c300a06082b06010505070301")  # from `openssl x509 -addtrust serverAuth`
    body = base64.encodebytes(ROOT.certificate.public_bytes(Encoding.DER) + server_auth)
    text = b"-----BEGIN TRUSTED CERTIFICATE-----\n%b-----END TRUSTED CERTIFICATE-----\n" % body
    assert read_certificates(text, "f") == [ROOT.certificate]


REFUSED = {
    "is not a certificate": b"",
    "UTF-16 without a BOM": TEXT.encode("utf-16-le"),
    "as PEM, DER or PKCS#7": b"\x30\x82\xff",
    "certificate 2 is damaged": (OTHER + OTHER.replace(OTHER.splitlines()[2], "")).encode(),
    "give certificates as": bytes.fromhex(  # PKCS#7 with an empty set of certificates
        "302506092a864886f70d010702a01830160201013100300b06092a864886f70d010701a0003100"
    ),
    "holds a private key": TEXT.encode() + private_pem(ROOT.key),
    "is a signing request": signing_request("dc1.weft", ROOT.key).public_bytes(Encoding.PEM),
    "has over": b" " * (FILE_BYTES_MAX + 1),
}


@pytest.mark.parametrize("cause", REFUSED)
def test_other_content_is_refused_with_its_cause(cause):
    with pytest.raises(UsageError, match=cause):
        read_certificates(REFUSED[cause], "f")
