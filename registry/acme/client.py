"""Places an order, or asks when to renew, with Certbot's library.

The calls block, so they run in a thread. The gateways answer every token of our account already, so
an order only asks for the validation.
"""

import io
import re
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any, NamedTuple, cast

import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.b64 import b64encode
from josepy.interfaces import JSONDeSerializable
from josepy.json_util import field
from josepy.jwa import ES256
from josepy.jwk import JWK

from weft import __version__
from weft.identity.site_certificates import parse_leaf
from weft.identity.tls import memory_file
from weft.kernel import pem
from weft.kernel.errors import Unavailable
from weft.kernel.outgoing.blocking_sessions import outside_session
from weft.kernel.outgoing.routes import FetchFailed

from ..catalog.tables.acme_orders import ORDER_TIMEOUT_MS
from ..config_entries.acme_certificate import AcmeCertificate
from ..config_entries.ingress_parts import CHAIN_CHARS_MAX
from ..identity.certificate_keys import validate_key_pair
from .schedule import RenewalInfo

REQUEST_TIMEOUT_S = 20
POLL_S = 1.0
VALIDATION_TIMEOUT_S = ORDER_TIMEOUT_MS / 1000 / 2  # a host whose validation takes longer has failed
RESPONSE_BYTES_MAX = 256 * 1024
NONCES_MAX = 5  # tries of a request whose nonce the authority refuses (RFC 8555 section 6.5)


class OrderFailed(Unavailable):
    """Expected. The authority has issued no usable certificate. `hosts` are those that it blames."""

    def __init__(self, message: str, hosts: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.hosts = hosts


class OrderResult(NamedTuple):
    """A certificate with its key, or else an error, the hosts at fault, and the authority's Retry-After."""

    chain: str = ""
    key: str = ""
    error: str = ""
    blamed: Sequence[str] = ()
    retry_after_ms: int = 0


class _ReplacementOrder(messages.NewOrder):
    """An ACME order with the field `replaces` (RFC 9773, section 5), which the library's order lacks."""

    replaces: str = field("replaces")


def new_key() -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


def thumbprint(key: str) -> str:
    return b64encode(JWK.load(key.encode()).thumbprint()).decode()


def certificate_id(chain: str) -> str:
    """Names a certificate as in RFC 9773, 4.1. Returns "" if it lacks the identifier of its issuer's key."""
    with suppress(ValueError, OverflowError, x509.ExtensionNotFound):
        leaf = x509.load_pem_x509_certificates(chain.encode())[0]
        issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
        serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1)  # DER has a sign bit
        if issuer:
            return f"{b64encode(issuer).decode()}.{b64encode(serial).decode()}"
    return ""


def _parse_retry_after(retry_after: str) -> float:
    """Reads Retry-After, which is a number of seconds or a date (RFC 9110 section 10.2.3)."""
    if retry_after.isdecimal():
        return float(retry_after[:12])
    with suppress(ValueError, OverflowError):
        return parsedate_to_datetime(retry_after).timestamp() - time.time()
    return 0.0


class _Network(client.ClientNetwork):
    """The HTTP client for the ACME server. It uses only HTTPS, and limits the size of each response.

    Once `stop` is set, the next response fails the order.
    """

    def __init__(self, account_key: str, roots_file: str, stop: threading.Event) -> None:
        key = JWK.load(account_key.encode())
        roots = cast(bool, roots_file or True)
        super().__init__(
            key, alg=ES256, verify_ssl=roots, user_agent=f"weft/{__version__}", timeout=REQUEST_TIMEOUT_S
        )
        self.session = outside_session()
        self.session.hooks["response"].append(self._buffer_response)
        self.stop = stop
        self.retry_after_s = 0.0
        self.status = 0  # of the last response
        self.replaces = ""  # the certificate that the next order replaces

    def _buffer_response(self, response: requests.Response, **_: Any) -> None:
        with response:
            body = response.raw.read(RESPONSE_BYTES_MAX + 1, decode_content=True)
        if self.stop.is_set() or len(body) > RESPONSE_BYTES_MAX:
            raise OrderFailed(f"a response came too late, or is over {RESPONSE_BYTES_MAX} bytes")
        response.raw = io.BytesIO(body)
        self.status = response.status_code
        self.retry_after_s = _parse_retry_after(response.headers.get("Retry-After", ""))

    def post(self, url: str, obj: JSONDeSerializable | None, *args: Any, **kwargs: Any) -> requests.Response:
        if self.replaces and isinstance(obj, messages.NewOrder):
            try:
                order = _ReplacementOrder(identifiers=obj.identifiers, replaces=self.replaces)
                return self._post_with_nonce_retry(url, order, *args, **kwargs)
            except errors.ConflictError, messages.Error:
                # It is alreadyReplaced, or the authority does not know it, or not under this account.
                if self.status == HTTPStatus.TOO_MANY_REQUESTS or self.retry_after_s > 0:
                    raise
        return self._post_with_nonce_retry(url, obj, *args, **kwargs)

    def _post_with_nonce_retry(self, *args: Any, **kwargs: Any) -> requests.Response:
        for _ in range(NONCES_MAX - 1):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)

    def wait_before_poll(self) -> None:
        if self.stop.wait(max(POLL_S, min(self.retry_after_s, REQUEST_TIMEOUT_S))):
            raise OrderFailed("the order took too long")


@contextmanager
def _open_network(entry: AcmeCertificate, account_key: str, stop: threading.Event) -> Iterator[_Network]:
    roots = pem.stored_certificates(entry.roots.encode(), "CACertificates") if entry.roots else b""
    with memory_file(roots) as path:
        network = _Network(account_key, entry.roots and path, stop)
        with network.session:
            yield network


def _renewal_url(directory: messages.Directory) -> str:
    with suppress(KeyError):
        return str(directory["renewalInfo"])
    return ""


def fetch_renewal_info(entry: AcmeCertificate, chain: str, stop: threading.Event) -> RenewalInfo:
    """Gets the renewal information. The library's own call hides the window, and uses local time."""
    if not (name := certificate_id(chain)):
        return RenewalInfo()
    with _open_network(entry, new_key(), stop) as network:  # the request is not signed
        try:
            if not (url := _renewal_url(client.ClientV2.get_directory(entry.directory, network))):
                return RenewalInfo()
            window = network.get(f"{url.removesuffix('/')}/{name}").json()["suggestedWindow"]
            start_ms, end_ms = (_parse_unix_ms(window[edge]) for edge in ("start", "end"))
            if end_ms <= start_ms:
                raise OrderFailed("the suggested window ends before it starts")
            return RenewalInfo((start_ms, end_ms), int(network.retry_after_s * 1000))
        except Exception as error:  # the library passes on whatever a strange response causes
            is_busy = network.status == HTTPStatus.TOO_MANY_REQUESTS or network.status >= 500
            is_temporary = is_busy or _is_unreachable(error)
            asked_ms = int(network.retry_after_s * 1000)
            return RenewalInfo(None, asked_ms, _describe_error(error, entry), is_temporary)


def _parse_unix_ms(text: str) -> int:
    moment = datetime.fromisoformat(text.upper())
    if moment.tzinfo is None:
        raise OrderFailed("a time of the suggested window has no zone")
    return int(moment.timestamp() * 1000)


def place_order(
    entry: AcmeCertificate, hosts: Sequence[str], account_key: str, replaced: str, stop: threading.Event
) -> OrderResult:
    """Orders a certificate for `hosts` from the ACME server, and blocks until it is issued or fails.

    Returns the certificate with its key, or the error. `replaced` is the chain that this order renews, or "".
    """
    with _open_network(entry, account_key, stop) as network:
        try:
            return _run_order(entry, hosts, replaced, network)
        except Exception as error:  # the library passes on whatever a strange response causes
            asked_ms = int(network.retry_after_s * 1000)
            message = _describe_error(error, entry)
            blamed = _failed_hosts(error, hosts)
            return OrderResult(error=message, blamed=blamed, retry_after_ms=asked_ms)


def _run_order(entry: AcmeCertificate, hosts: Sequence[str], replaced: str, network: _Network) -> OrderResult:
    authority = client.ClientV2(client.ClientV2.get_directory(entry.directory, network), network)
    try:
        account = messages.NewRegistration.from_data(email=entry.email or None, terms_of_service_agreed=True)
        authority.new_account(account)
    except errors.ConflictError as known:
        network.account = messages.RegistrationResource(body=messages.Registration(), uri=known.location)
    key = new_key()
    network.replaces = certificate_id(replaced) if _renewal_url(authority.directory) else ""
    order = authority.new_order(crypto_util.make_csr(key.encode(), list(hosts)))
    _validate(authority, network, order.authorizations)
    order = authority.finalize_order(order, datetime.fromtimestamp(time.time() + ORDER_TIMEOUT_MS / 1000))
    chain, key = validate_key_pair(order.fullchain_pem, key)
    if len(chain) > CHAIN_CHARS_MAX or not set(hosts) <= set(parse_leaf(chain).names):
        raise OrderFailed("the certificate is too large, or lacks one of the hosts")
    return OrderResult(chain, key)


def _validate(
    authority: client.ClientV2, network: _Network, authorizations: Sequence[messages.AuthorizationResource]
) -> None:
    """Answers the pending ACME challenges. Raises OrderFailed, with the hosts that fail validation.

    It awaits every validation, so that one order finds all hosts that fail.
    """
    for authorization in authorizations:
        if authorization.body.status == messages.STATUS_PENDING:
            _answer_challenge(authority, authorization)
    deadline = time.monotonic() + VALIDATION_TIMEOUT_S
    failures = {}
    for authorization in authorizations:
        while (body := authority.poll(authorization)[0].body).status == messages.STATUS_PENDING:
            if time.monotonic() > deadline:
                break
            network.wait_before_poll()
        if body.status != messages.STATUS_VALID:
            why = next(
                (challenge.error.detail for challenge in body.challenges if challenge.error), body.status.name
            )
            failures[body.identifier.value] = why
    for host, why in failures.items():
        message = f"port 80 of {host} must lead to the gateway, but the authority says: {why}"
        raise OrderFailed(message, list(failures))


def _answer_challenge(authority: client.ClientV2, authorization: messages.AuthorizationResource) -> None:
    offered = [
        challenge
        for challenge in authorization.body.challenges
        if isinstance(challenge.chall, challenges.HTTP01)
    ]
    if not offered:
        host = authorization.body.identifier.value
        raise OrderFailed(f"the authority offers no HTTP-01 for {host}", [host])
    if offered[0].status == messages.STATUS_PENDING:
        authority.answer_challenge(offered[0], offered[0].response(authority.net.key))


def _failed_hosts(error: Exception, hosts: Sequence[str]) -> list[str]:
    """The hosts that a refusal names: in its subproblems (RFC 8555, 6.7.1), or else in its text."""
    problem = error.error if isinstance(error, errors.IssuanceError) else error
    if not isinstance(problem, messages.Error):
        return list(error.hosts) if isinstance(error, OrderFailed) else []
    named = {
        reported.identifier.value
        for reported in (problem, *(problem.subproblems or ()))
        if reported.identifier
    }
    words = named or {word.strip(".") for word in re.findall(r"[a-z0-9.-]+", str(problem.detail).lower())}
    return [host for host in hosts if host in words]


def _is_unreachable(error: Exception) -> bool:
    is_unreadable = isinstance(error, requests.JSONDecodeError)
    is_cut_off = isinstance(error, OSError | FetchFailed) or isinstance(error.__context__, OSError)
    return is_cut_off and not is_unreadable


def _describe_error(error: Exception, entry: AcmeCertificate) -> str:
    problem = error.error if isinstance(error, errors.IssuanceError) else error
    if isinstance(problem, messages.Error):
        return f"the authority refuses: {problem.detail or problem.typ}"
    if "CERTIFICATE_VERIFY_FAILED" in str(error):
        return f"the HTTPS certificate of {entry.directory} is not trusted; give its root as CACertificates"
    if isinstance(error, OrderFailed):
        return str(error)
    if _is_unreachable(error):
        return f"the leader cannot reach {entry.directory}: {_root_cause(error)}"
    return f"{entry.directory} does not answer as an ACME authority: {type(error).__name__} {error}"


def _root_cause(error: BaseException) -> BaseException:
    cause = None if isinstance(error, FetchFailed) else error.__context__
    return _root_cause(cause) if cause else error
