"""The HTTP API client that commands and supervisors use. It reports each failure in one line."""

import copy
import http.client
import re
import socket
import ssl
import sys
import time
from collections.abc import Callable, Container, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any
from urllib.parse import quote, urlencode, urlsplit

import orjson

from .. import __version__
from ..identity.tls import load_ca_file
from ..kernel import codes, trust
from ..kernel.addresses import is_loopback, join_host_port
from ..kernel.codes import UNCODED, Code, Coded
from ..kernel.errors import ConfigError, Unavailable, UsageError
from ..kernel.escape import printable
from ..kernel.outgoing.connecting import HttpConnection, HttpsConnection
from ..kernel.text import parse_token_text, trim
from ..protocol.releases import PREVIOUS_RELEASE, is_too_old
from ..protocol.warning_header import WARNINGS
from . import cluster_store, login_store

if TYPE_CHECKING:
    from .local_secret import LocalSecret

ADDRESS_DEFAULT = "127.0.0.1:8500"
ADDRESS_VARIABLES = ("WEFT_HTTP_ADDR", "CONSUL_HTTP_ADDR")
TOKEN_VARIABLES = ("WEFT_HTTP_TOKEN", "CONSUL_HTTP_TOKEN")
TOKEN_FILE_VARIABLES = ("WEFT_HTTP_TOKEN_FILE", "CONSUL_HTTP_TOKEN_FILE")
ROOT_VARIABLES = ("WEFT_CACERT", "CONSUL_CACERT")
CLUSTER_VARIABLE = "WEFT_CLUSTER"
DEFAULT_PORTS = {"http": 8500, "https": 8501}
USER_AGENT = f"Weft/{__version__}"
UNIX = "unix://"
TIMEOUT_S = 30.0
# How long to wait for a local registry to start, and the pause between attempts to connect.
START_S = 15.0
START_PAUSE_S = 0.1
TRANSFER_TIMEOUT_S = 600.0  # the server responds only after it has restored the whole snapshot
RESPONSE_BYTES_MAX = 64 * 1024 * 1024  # enough for a catalog of 100,000 instances
ERROR_CHARS_MAX = 500  # a proxy may send a whole page
DENIAL_CHARS_MAX = 4096  # a refused login lists the claims, and then the binding rules
LINE_BYTES_MAX = 128 * 1024
BLOCK_BYTES = 256 * 1024
ROWS_HIDDEN = "some rows are hidden: the token may not read them"
NO_TOKEN = "no token was given: set WEFT_HTTP_TOKEN_FILE or --token-file"
UPGRADE = f"upgrade the servers, and any agent between (to {PREVIOUS_RELEASE} first, if they are older)"


class ApiError(UsageError):
    """Expected. The registry responded with a status other than 200."""

    exit_code = 1

    def __init__(self, status: int, text: str, coded: Coded = UNCODED, *, hint: str = "") -> None:
        """Builds the error for a refused request. `hint` is advice, appended to the registry's `text`."""
        self.coded = coded
        self.body = text
        text += f" ({hint})" if hint else ""
        remedy = f"; {UPGRADE}" * self.has_code(Code.UNKNOWN_ENDPOINT)
        refused = f"the registry refused ({status}): {text or 'no reason given'}{remedy}"
        super().__init__(text if self.has_code(Code.NOT_ACCEPTED) else refused)
        self.status = status
        self.text = text


class TooOld(UsageError):
    """Expected. The registry's answer lacks something, or it has ignored a part of the request."""

    exit_code = 1

    def __init__(self, what: str) -> None:
        super().__init__(f"the registry is too old for {what}; {UPGRADE}")


@contextmanager
def errors_in_file(file: str) -> Iterator[None]:
    """Adds the name of `file` to any ApiError that the block raises."""
    try:
        yield
    except ApiError as refusal:
        text = f"{file}: {refusal.text}" if file else refusal.text
        raise ApiError(refusal.status, text, refusal.coded) from None


class Spare:
    """An instance's credential, which its supervisor sends once the registry no longer knows the token."""

    def __init__(self) -> None:
        self.secret = ""
        self.is_in_use = False


class ApiClient:
    """The HTTP client of one registry. Sends `token` with each call, and trusts the CA in `ca_file`."""

    say: Callable[[str], None] = staticmethod(lambda line: print(printable(line), file=sys.stderr))
    """Tells the user of a wait or a warning. The command line replaces it."""

    def __init__(
        self,
        address: str,
        token: str = "",
        ca_file: str = "",
        *,
        timeout_s: float = TIMEOUT_S,
        cluster: str = "",
    ) -> None:
        self.cluster = cluster  # its name, if --cluster selected it
        self.cluster_flag = cluster and f" --cluster {cluster}"  # for the commands that messages suggest
        login_hint = f"no token was given: use `weft login{self.cluster_flag}` or --token-file"
        self.no_token = login_hint if cluster else NO_TOKEN
        self.address = address = trim(address)
        self.ca_file = ca_file
        self._timeout_s = timeout_s
        self._path = address.removeprefix(UNIX) if address.startswith(UNIX) else ""
        self._scheme, self._host, self._port = _split_address("localhost" if self._path else address)
        self.registry = (
            address if self._path else f"{self._scheme}://{join_host_port(self._host, self._port)}"
        )
        self.given_token = parse_token_text(token, "token") or parse_token_text(
            login_store.token_for(self.registry), f"login file {login_store.file()}"
        )
        self.uses_login = bool(self.given_token and not token)  # the token is that of `weft login`
        self.token_file: Path | None = None  # from which a command's options have read the token
        self.local_secret: LocalSecret | None = None  # goes before the token, if it is found
        self.spare = Spare()  # copies of this client share it
        self._awaits_start = is_local(self.registry)
        self._is_filtered = False  # ACLs have removed rows from a response
        self.is_default_deny = False  # the default ACL policy is deny
        self.date = ""  # the Date header of the last response
        self.response_headers: dict[str, str] = {}  # of the last response; names are in title case
        self.certificate_expiry = ""  # the expiry of the registry's certificate, in OpenSSL's format

    @property
    def token(self) -> str:
        return (self.local_secret and self.local_secret.secret) or self.given_token

    @property
    def secret_in_use(self) -> str:
        return self.spare.secret if self.spare.is_in_use else self.token

    @property
    def missing_token_hint(self) -> str:
        """Advises a caller whose request lacked a token. Returns "" if it had one, or needed none."""
        if self.token or not self.is_default_deny:
            return ""
        remedy = self.local_secret and self.local_secret.remedy
        return f"no token was given: {remedy}, or give --token-file" if remedy else self.no_token

    def with_local_secret(self, local: LocalSecret) -> ApiClient:
        api = copy.copy(self)
        api.local_secret = local
        return api

    def with_token(self, token: str) -> ApiClient:
        if self.local_secret and token in ("", self.token):  # it may still have to look
            return copy.copy(self)
        return ApiClient(self.address, token, self.ca_file, timeout_s=self._timeout_s, cluster=self.cluster)

    def without_token(self) -> ApiClient:
        """Returns a copy of this client for logging in. It sends no token, not even the saved one.

        Its errors do not suggest giving a token.
        """
        api = copy.copy(self)
        api.given_token = ""
        api.local_secret = None
        api.no_token = ""
        return api

    def login_client(self) -> ApiClient:
        """Returns the client of the cluster that issues this cluster's logins. Raises ConfigError."""
        name = self.cluster and cluster_store.find(self.cluster).login_at
        if not name:
            return self
        home = cluster_store.find(name)
        return ApiClient(home.address, "", home.ca_file, cluster=name)

    def environment(self) -> dict[str, str]:
        """Returns the variables that give a child command the same registry and token."""
        variables = {ADDRESS_VARIABLES[0]: self.registry, ROOT_VARIABLES[0]: self.ca_file}
        return {CLUSTER_VARIABLE: ""} | {
            name: value
            for name, value in (variables | {TOKEN_VARIABLES[0]: self.secret_in_use}).items()
            if value
        }

    def fresh_copy(self, timeout_s: float) -> ApiClient:
        api = ApiClient(
            self.address, self.given_token, self.ca_file, timeout_s=timeout_s, cluster=self.cluster
        )
        api.local_secret = self.local_secret
        api.spare = self.spare
        api._awaits_start = self._awaits_start
        return api

    def without_waiting(self) -> ApiClient:
        """Returns a copy whose PUTs do not wait for a starting registry. The caller retries by itself."""
        api = copy.copy(self)
        api._awaits_start = False
        return api

    def acl_filter_hint(self, *, is_empty: bool) -> str:
        """Returns a hint that ACLs may have hidden rows, or "". Only callers with a token learn that ACLs
        filtered a response. Without a token, any empty response may have been filtered."""
        if self._is_filtered and self.token:
            return ROWS_HIDDEN
        lacks_token = self._is_filtered or (is_empty and self.is_default_deny and not self.token)
        return self.no_token if lacks_token else ""

    def refuse_old_servers(self) -> None:
        """Raises TooOld if a server that the token can see is older than the previous release."""
        with suppress(ApiError, Unavailable):
            for member in self.get("/v1/agent/members"):
                if member["Tags"].get("role") == "consul" and is_too_old(member["Tags"].get("build", "")):
                    raise TooOld("this command")

    def get(self, path: str, **query: str | tuple[str, ...]) -> Any:
        return self.call("GET", path, query)

    def call(
        self,
        method: str,
        path: str,
        query: Mapping[str, Any] | None = None,
        body: object = None,
        *,
        raw: bytes | None = None,
    ) -> Any:
        """Returns the response's JSON, or None for an empty body. `raw` is a request body that is not JSON.
        A PUT waits for a local registry that is starting. Raises ApiError, Unavailable.
        """
        data = raw if body is None else orjson.dumps(body)
        text = self._send_with_either(partial(self._send, method, _request_target(path, query), data))
        try:
            return orjson.loads(text) if text else None
        except orjson.JSONDecodeError:
            raise Unavailable(f"the server at {self.address} is not a registry; check --http-addr") from None

    def _send_with_either(self, send: Callable[[str], bytes]) -> bytes:
        """Tries the secret that worked last, and then the other. If both fail, the token's error counts."""
        spare = self.spare
        if spare.is_in_use and (text := _unless_refused(send, spare.secret)) is not None:
            return text
        try:
            text = send("")
        except ApiError as error:
            may_try = spare.secret and not spare.is_in_use and error.has_code(Code.TOKEN_UNKNOWN)
            if not may_try or (text := _unless_refused(send, spare.secret)) is None:
                raise
            spare.is_in_use = True
        else:
            spare.is_in_use = False
        return text

    def _send(self, method: str, target: str, body: bytes | None, secret: str) -> bytes:
        with self._request(method, target, body, secret=secret) as response:
            return self._check_response(response).read(RESPONSE_BYTES_MAX)

    def write(
        self, method: str, path: str, query: Mapping[str, Any] | None = None, body: object = None
    ) -> Any:
        """Sends a request with `call`, prints the warnings in the response, and returns its JSON."""
        result = self.call(method, path, query, body)
        self.print_warnings()
        return result

    @property
    def warnings(self) -> list[str]:
        """Those of the last response."""
        texts: list[str] = orjson.loads(self.response_headers.get(WARNINGS, "[]"))
        return texts

    def print_warnings(self, but: Container[str] = ()) -> bool:
        """Prints the warnings of the last response. Returns whether it had any."""
        for text in self.warnings:
            if text not in but:
                self.say(f"warning: {text}")
        return bool(self.warnings)

    def download(self, path: str, query: Mapping[str, Any]) -> Iterator[bytes]:
        """Yields the body of a GET in blocks. Raises ApiError, Unavailable."""
        with self._request("GET", _request_target(path, query), None, TRANSFER_TIMEOUT_S) as response:
            self._check_response(response)
            while block := response.read(BLOCK_BYTES):
                yield block

    def stream_lines(self, path: str, query: Mapping[str, Any]) -> Iterator[bytes]:
        """Yields the lines of a streamed response as they arrive. Raises ApiError, Unavailable."""
        with self._request("GET", _request_target(path, query), None) as response:
            self._check_response(response)
            while line := response.readline(LINE_BYTES_MAX):
                yield line

    def upload(self, path: str, body: IO[bytes]) -> None:
        """PUTs a file. Raises ApiError, Unavailable."""
        with self._request("PUT", path, body, TRANSFER_TIMEOUT_S) as response:
            self._check_response(response)

    @contextmanager
    def _request(
        self,
        method: str,
        target: str,
        body: bytes | IO[bytes] | None,
        timeout_s: float = 0.0,
        secret: str = "",
    ) -> Iterator[http.client.HTTPResponse]:
        """Sends `secret` in place of the token, if it is given."""
        connection = self._new_connection(timeout_s or self._timeout_s)
        is_sent = False
        try:
            if method == "PUT" and self._awaits_start:
                self._await_start(connection)
            if self.local_secret:
                connection.close()  # it would be idle meanwhile
                self.local_secret.look(self)
            secret = secret or self.token
            headers = {"User-Agent": USER_AGENT} | ({"X-Consul-Token": secret} if secret else {})
            connection.request(method, target, body=body, headers=headers)
            is_sent = True
            if isinstance(connection.sock, ssl.SSLSocket):
                self.certificate_expiry = str((connection.sock.getpeercert() or {}).get("notAfter", ""))
            yield connection.getresponse()
        except ssl.SSLCertVerificationError as error:
            raise Unavailable(
                f"the certificate of {self.address} cannot be verified ({error.verify_message}): pass its "
                "root certificate with --ca-file"
            ) from error
        except PermissionError as error:
            mend = "see its --http-socket-mode and --http-socket-owner" if self._path else "see the firewall"
            raise Unavailable(f"this user may not connect to {self.address}: {mend}") from error
        except (OSError, http.client.HTTPException) as error:
            if is_sent and isinstance(error, TimeoutError):
                is_write = method in ("PUT", "DELETE")
                raise Unavailable(
                    f"the registry at {self.address} got the request, but is too slow or hangs (no answer "
                    f"in {connection.timeout:g} s): "
                    + ("the change may still take effect, so check before you retry" if is_write else "retry")
                ) from error
            mend = "start one with `weft dev` or `weft server`, or name it with --http-addr"
            if self.cluster:
                mend = f"check that {self.cluster} runs, and its address in `weft cluster list`"
            raise Unavailable(f"no registry answers at {self.address} ({error}): {mend}") from error
        finally:
            connection.close()

    def _check_response(self, response: http.client.HTTPResponse) -> http.client.HTTPResponse:
        """Records the response's headers and returns it. Raises ApiError unless the status is 200."""
        self._is_filtered |= response.headers.get("X-Consul-Results-Filtered-By-ACLs") == "true"
        self.is_default_deny = response.headers.get("X-Consul-Default-ACL-Policy") == "deny"
        self.date = response.headers.get("Date", "")
        self.response_headers = {name.title(): value for name, value in response.headers.items()}
        if response.status != 200:
            raise self._to_error(response.status, response.read(RESPONSE_BYTES_MAX))
        return response

    def _to_error(self, status: int, body: bytes) -> ApiError:
        coded = codes.from_headers(self.response_headers)
        is_page = "html" in self.response_headers.get("Content-Type", "")
        if status == 404 and codes.HEADER not in self.response_headers and not is_page:
            coded = Coded(Code.UNKNOWN_ENDPOINT)  # only a Weft that is too old sends no code
        has_list = (status == 403 and not is_page) or coded.code in (Code.NOT_ACCEPTED, Code.RESTORE_REFUSED)
        chars_max = DENIAL_CHARS_MAX if has_list else ERROR_CHARS_MAX
        hint = ""
        if coded.code is Code.TOKEN_UNKNOWN and "peer" not in coded.facts and self.uses_login:
            hint = f"your login has expired or was revoked: use `weft login{self.cluster_flag}`"
        elif status == 403:
            hint = self.missing_token_hint
        return ApiError(status, body.decode(errors="replace").strip()[:chars_max], coded, hint=hint)

    def _await_start(self, connection: http.client.HTTPConnection) -> None:
        """Retries connecting, because a script may use a registry right after starting it."""
        ends = time.monotonic() + START_S
        has_warned = False
        while True:
            try:
                return connection.connect()
            except ConnectionRefusedError, FileNotFoundError:
                if time.monotonic() >= ends:
                    raise
            if not has_warned:
                waiting = f"waiting up to {START_S:g} s for one"
                self.say(f"no registry answers at {self.address} yet: {waiting}")
                has_warned = True
            time.sleep(START_PAUSE_S)

    def _new_connection(self, timeout_s: float) -> http.client.HTTPConnection:
        if self._path:
            return _UnixConnection(self._path, timeout_s)
        if context := self.tls_context():
            return HttpsConnection(self._host, self._port, timeout=timeout_s, context=context)
        return HttpConnection(self._host, self._port, timeout=timeout_s)

    def tls_context(self) -> ssl.SSLContext | None:
        """Returns the context that verifies the registry, or None without HTTPS."""
        if self._scheme == "http":
            return None
        if not self.ca_file:
            return trust.default_context()
        context = trust.client_context()
        load_ca_file(context, Path(self.ca_file), "--ca-file")
        return context


def _unless_refused(send: Callable[[str], bytes], secret: str) -> bytes | None:
    try:
        return send(secret)
    except ApiError as error:
        if error.status != 403:
            raise
        return None


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: str, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        if self.sock:  # left by an earlier attempt
            self.sock.close()
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def is_local(registry: str) -> bool:
    return registry.startswith(UNIX) or is_loopback(urlsplit(registry).hostname or "")


def _split_address(address: str) -> tuple[str, str, int]:
    """Splits an address into scheme, host and port. Raises ConfigError."""
    with suppress(ValueError):
        parts = urlsplit(address if "://" in address else f"http://{address}")
        host = (parts.hostname or "").encode("idna").decode()
        if parts.scheme in DEFAULT_PORTS and re.fullmatch(r"[\w.:%-]+", host):
            return parts.scheme, host, parts.port or DEFAULT_PORTS[parts.scheme]
    raise ConfigError(
        f"--http-addr {address!r} (or {' or '.join(ADDRESS_VARIABLES)}): "
        "must be host:port, http://host:port, https://host:port or unix:///path"
    )


def _request_target(path: str, query: Mapping[str, Any] | None) -> str:
    return quote(path) + (f"?{urlencode(query, doseq=True)}" if query else "")
