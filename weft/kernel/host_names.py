"""Sans-IO. Reads the hosts that a web server's certificate is for."""

from cryptography import x509


def host_names(chain_pem: bytes) -> list[str]:
    """The DNS names of the first certificate, in lower case. An unreadable certificate has none."""
    try:
        extensions = x509.load_pem_x509_certificates(chain_pem)[0].extensions
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return []
    alt_names = (it.value for it in extensions if isinstance(it.value, x509.SubjectAlternativeName))
    return [name.lower() for it in alt_names for name in it.get_values_for_type(x509.DNSName)]
