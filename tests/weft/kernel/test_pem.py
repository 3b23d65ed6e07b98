"""A text in the catalog reads the same in every release; a file is checked more strictly."""

import pytest

from weft.kernel import pem
from weft.kernel.errors import ConfigError

BLOCK = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"


@pytest.mark.parametrize("fragment", [b"AAAA\n-----END CERTIFICATE-----\n", b"-----BEGIN CERT"])
def test_fragment_refuses_a_file_but_not_a_stored_text(fragment):
    assert pem.stored_certificates(BLOCK + fragment, "CACertificates") == BLOCK
    with pytest.raises(ConfigError, match="copy the whole file"):
        pem.certificates(BLOCK + fragment, "ca.pem")


def test_prose_that_quotes_an_end_line_is_no_fragment():
    assert pem.certificates(b"The file ends with -----END CERTIFICATE-----\n" + BLOCK, "ca.pem") == BLOCK


def test_stored_text_is_not_pkcs7():
    with pytest.raises(ConfigError, match="give PEM"):
        pem.stored_certificates(BLOCK.replace(b"CERTIFICATE", b"PKCS7"), "CACertificates")
