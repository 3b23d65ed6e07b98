"""gRPC's credentials, as contexts of `ssl`."""

import ssl
from typing import NamedTuple

from weft.identity.tls import ALPN, memory_file, peer_chain


class CertificateConfiguration(NamedTuple):
    private_key_certificate_chain_pairs: list
    root_certificates: bytes | None = None


class ChannelCredentials:
    def __init__(self, root_certificates=None, private_key=None, certificate_chain=None):
        self._material = root_certificates, private_key, certificate_chain
        self._context = None

    def context(self):
        """Raises SSLError for unusable keys or roots. As in grpcio, that fails the calls, not the channel."""
        self._context = self._context or _context(ssl.PROTOCOL_TLS_CLIENT, *self._material)
        return self._context


class ServerCredentials:
    """Asks `fetch` at each handshake for a new configuration. The answer None keeps the current one."""

    def __init__(self, configuration, fetch, require_client_authentication=False):
        self._configuration = configuration
        self._fetch = fetch
        self._verify_mode = ssl.CERT_REQUIRED if require_client_authentication else ssl.CERT_NONE

    def listener_context(self):
        current = self._build(self._configuration)

        def choose_context(tls, _name, _context):
            nonlocal current
            if fetched := self._fetch():
                self._configuration = fetched
                current = self._build(fetched)
            tls.context = current

        current.sni_callback = choose_context  # OpenSSL also calls it for a client that sends no name
        return current

    def _build(self, configuration):
        [(key, chain)], roots = configuration
        context = _context(ssl.PROTOCOL_TLS_SERVER, roots, key, chain)
        context.verify_mode = self._verify_mode
        context.num_tickets = 0
        return context


def fixed_server_credentials(pairs, root_certificates=None, require_client_auth=False):
    configuration = CertificateConfiguration(pairs, root_certificates)
    return ServerCredentials(configuration, lambda: None, require_client_auth)


def auth_context(tls):
    """Returns gRPC's properties of the client's certificate. `tls` is a transport's `ssl_object`, or None."""
    if tls is None or not (leaf := tls.getpeercert()):
        return {}
    chain = [ssl.DER_cert_to_PEM_cert(der).encode() for der in peer_chain(tls)]
    properties = {
        "x509_subject_alternative_name": [name.encode() for _, name in leaf.get("subjectAltName", ())],
        "x509_pem_cert": chain[:1],
        "x509_pem_cert_chain": [b"".join(chain[1:])] if chain[1:] else [],
    }
    return {name: values for name, values in properties.items() if values}


def _context(protocol, roots, key, chain):
    context = ssl.SSLContext(protocol)
    context.set_alpn_protocols(list(ALPN))
    if roots:
        with memory_file(roots) as path:
            context.load_verify_locations(path)
    if key:
        with memory_file(chain + b"\n" + key) as path:
            context.load_cert_chain(path)
    return context
