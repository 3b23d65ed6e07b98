"""Places one order with Certbot's library. The calls block, so they run in a thread.

The gateways answer every token of our account already, so the order only asks for the validation.
"""

import io
import threading
import time
from contextlib import suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from typing import Any, NamedTuple, cast

import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.b64 import b64encode
from josepy.jwa import ES256
from josepy.jwk import JWK

from weft import __version__
from weft.kernel import pem, trust
from weft.kernel.errors import Unavailable
from weft.kernel.host_names import host_names
from weft.kernel.tls import as_file

from ..catalog.tables.acme_orders import ORDER_MS
from ..config_entries.acme_certificate import AcmeCertificate
from ..config_entries.ingress_parts import CHAIN_CHARS_MAX
from ..identity.certificate_keys import checked_pair

REQUEST_S = 20
POLL_S = 1.0
RESPONSE_BYTES_MAX = 256 * 1024
NONCES_MAX = 5  # tries of a request whose nonce the authority refuses (RFC 8555 section 6.5)


class OrderFailed(Unavailable):
    """Expected. The authority has issued no usable certificate."""


class Outcome(NamedTuple):
    """A certificate with its key, or else an error and the pause that the authority asks for."""

    chain: str = ""
    key: str = ""
    not_after_ms: int = 0
    error: str = ""
    retry_after_ms: int = 0


def new_key() -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


def thumbprint(key: str) -> str:
    return b64encode(JWK.load(key.encode()).thumbprint()).decode()


def _seconds(retry_after: str) -> float:
    """Reads Retry-After, which is a number of seconds or a date (RFC 9110 section 10.2.3)."""
    if retry_after.isdecimal():
        return float(retry_after[:12])
    with suppress(ValueError, OverflowError):
        return parsedate_to_datetime(retry_after).timestamp() - time.time()
    return 0.0


class _Network(client.ClientNetwork):
    """Speaks only HTTPS, bounds each response, and ends the order once `stop` is set."""

    def __init__(self, account_key: str, roots_file: str, stop: threading.Event) -> None:
        machine_roots = trust.bundle("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")
        key, roots = JWK.load(account_key.encode()), cast(bool, roots_file or machine_roots or True)
        super().__init__(
            key, alg=ES256, verify_ssl=roots, user_agent=f"weft/{__version__}", timeout=REQUEST_S
        )
        self.session.adapters.pop("http://")
        self.session.hooks["response"].append(self._read)
        self.stop = stop
        self.retry_after_s = 0.0

    def _read(self, response: requests.Response, **_: Any) -> None:
        with response:
            body = response.raw.read(RESPONSE_BYTES_MAX + 1, decode_content=True)
        if self.stop.is_set() or len(body) > RESPONSE_BYTES_MAX:
            raise OrderFailed(f"a response came too late, or is over {RESPONSE_BYTES_MAX} bytes")
        response.raw = io.BytesIO(body)
        self.retry_after_s = _seconds(response.headers.get("Retry-After", ""))

    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        for _ in range(NONCES_MAX - 1):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)

    def pause(self) -> None:
        if self.stop.wait(max(POLL_S, min(self.retry_after_s, REQUEST_S))):
            raise OrderFailed("the order took too long")


def place(entry: AcmeCertificate, account_key: str, stop: threading.Event) -> Outcome:
    with as_file(pem.certificates(entry.roots.encode(), "CACertificates") if entry.roots else b"") as path:
        network = _Network(account_key, entry.roots and path, stop)
        try:
            return _order(entry, network)
        except Exception as error:  # the library passes on whatever a strange response causes
            return Outcome(error=_explained(error, entry), retry_after_ms=int(network.retry_after_s * 1000))
        finally:
            network.session.close()


def _order(entry: AcmeCertificate, network: _Network) -> Outcome:
    authority = client.ClientV2(client.ClientV2.get_directory(entry.directory, network), network)
    try:
        authority.new_account(
            messages.NewRegistration.from_data(email=entry.email or None, terms_of_service_agreed=True)
        )
    except errors.ConflictError as known:
        network.account = messages.RegistrationResource(body=messages.Registration(), uri=known.location)
    key = new_key()
    order = authority.new_order(crypto_util.make_csr(key.encode(), entry.hosts))
    for authorization in order.authorizations:
        if authorization.body.status == messages.STATUS_PENDING:
            _ask_for_validation(authority, authorization)
    for authorization in order.authorizations:
        _await_validation(authority, network, authorization)
    order = authority.finalize_order(order, datetime.fromtimestamp(time.time() + ORDER_MS / 1000))
    chain, key = checked_pair(order.fullchain_pem, key)
    not_after = x509.load_pem_x509_certificates(chain.encode())[0].not_valid_after_utc
    if len(chain) > CHAIN_CHARS_MAX or not set(entry.hosts) <= set(host_names(chain.encode())):
        raise OrderFailed("the certificate is too large, or lacks one of the hosts")
    return Outcome(chain, key, int(not_after.timestamp() * 1000))


def _ask_for_validation(authority: client.ClientV2, authorization: messages.AuthorizationResource) -> None:
    offered = [it for it in authorization.body.challenges if isinstance(it.chall, challenges.HTTP01)]
    if not offered:
        raise OrderFailed(f"the authority offers no HTTP-01 for {authorization.body.identifier.value}")
    if offered[0].status == messages.STATUS_PENDING:
        authority.answer_challenge(offered[0], offered[0].response(authority.net.key))


def _await_validation(
    authority: client.ClientV2, network: _Network, authorization: messages.AuthorizationResource
) -> None:
    while (body := authority.poll(authorization)[0].body).status == messages.STATUS_PENDING:
        network.pause()
    if body.status != messages.STATUS_VALID:
        why = next((it.error.detail for it in body.challenges if it.error), body.status.name)
        raise OrderFailed(
            f"port 80 of {body.identifier.value} must lead to the gateway, but the authority says: {why}"
        )


def _explained(error: Exception, entry: AcmeCertificate) -> str:
    problem = error.error if isinstance(error, errors.IssuanceError) else error
    if isinstance(problem, messages.Error):
        return f"the authority refuses: {problem.detail or problem.typ}"
    if "CERTIFICATE_VERIFY_FAILED" in str(error):
        return f"the HTTPS certificate of {entry.directory} is not trusted; give its root as CACertificates"
    if isinstance(error, OrderFailed):
        return str(error)
    if isinstance(error, OSError) or isinstance(error.__context__, OSError):
        return f"the leader cannot reach {entry.directory}: {_first_cause(error)}"
    return f"{entry.directory} does not answer as an ACME authority: {type(error).__name__} {error}"


def _first_cause(error: BaseException) -> BaseException:
    return _first_cause(error.__context__) if error.__context__ else error
