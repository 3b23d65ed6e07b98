"""Asks each server directly, so that `weft doctor` sees them without an agent and without a leader."""

import http.client
import json
import ssl
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from email.utils import parsedate_to_datetime
from typing import Any

from cryptography import x509

from weft.kernel import trust
from weft.kernel.addresses import host_of, port_of
from weft.kernel.clock import utc_now
from weft.kernel.deadline import lookup_hangs
from weft.kernel.outgoing.connecting import HttpsConnection, connect
from weft.protocol.lineage import Lineage

from .cluster import Reachability, Server
from .machine import is_local_address

CONNECT_S = 3.0
RESPONSE_TIMEOUT_S = 6.0  # a server without a leader may first spend 3 s trying to catch up
ANSWER_BYTES_MAX = 1024 * 1024
SERVERS_MAX = 16
_OUT_OF_DATE = (9, 10)  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED


def probe_servers(addresses: Sequence[str], root_pem: str, token: str) -> list[Server]:
    """Probes the servers in parallel. Sends the token only if `root_pem` verifies the server."""
    with ThreadPoolExecutor(SERVERS_MAX) as threads:
        return list(
            threads.map(lambda address: _probe_server(address, root_pem, token), addresses[:SERVERS_MAX])
        )


def is_listening(address: str) -> bool:
    try:
        connect(host_of(address), port_of(address), CONNECT_S).close()
    except OSError, ValueError:
        return False
    return True


def _probe_server(address: str, root_pem: str, token: str) -> Server:
    if lookup_hangs(host_of(address)):
        return Server(address, host_of(address), Reachability.UNRESOLVED)
    server = Server(address, host_of(address), is_here=is_local_address(host_of(address)))
    try:
        if root_pem:
            try:
                return _read_state(server, _tls_context(root_pem), token)
            except ssl.SSLCertVerificationError as error:
                server = replace(server, has_unknown_root=error.verify_code not in _OUT_OF_DATE)
        return _read_state(server, _tls_context(""), "")
    except ConnectionRefusedError:
        return replace(server, reach=Reachability.REFUSES)
    except OSError, ValueError, http.client.HTTPException:
        return replace(server, reach=Reachability.SILENT)


def _tls_context(root_pem: str) -> ssl.SSLContext:
    """Returns a TLS context that trusts `root_pem`, or verifies nothing if `root_pem` is empty. Host names
    are not checked, because that root signs only server certificates."""
    context = trust.client_context(root_pem) if root_pem else trust.unverified_context()
    context.check_hostname = False
    return context


def _read_lineages(host: str, body: Any) -> dict[str, Lineage]:
    """Returns by host the `Lineage` (trust domain, restore id and restore time) that a server reports.

    That covers `host` itself, and servers that it has met of the same cluster but with another restore id.
    `body` is protobuf's JSON, which leaves out empty values and writes large numbers as strings.
    """
    if not isinstance(body, dict):
        return {}
    rows = {host_of(rival.get("address", "")): rival.get("lineage") for rival in body.get("rivals", ())}
    return {
        name: Lineage.parse(
            f"{lineage.get('trustDomain', '')}/{lineage.get('branch', '')}/{lineage.get('restoredMs', 0)}"
        )
        for name, lineage in (rows | {host: body.get("lineage")}).items()
        if lineage
    }


def _read_state(server: Server, context: ssl.SSLContext, token: str) -> Server:
    """Queries the server's state. Only /v1/agent/condition needs a token or a recent version."""
    with closing(HttpsConnection(server.address, timeout=CONNECT_S, context=context)) as connection:
        connection.connect()
        connection.sock.settimeout(RESPONSE_TIMEOUT_S)
        certificate = x509.load_der_x509_certificate(connection.sock.getpeercert(binary_form=True) or b"")
        server = replace(server, certificate_ends=certificate.not_valid_after_utc)

        def get(path: str, headers: Mapping[str, str]) -> tuple[Any, str]:
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            body = answer.read(ANSWER_BYTES_MAX)
            if answer.status >= 500 and headers:
                raise http.client.HTTPException(body.decode(errors="replace").strip()[:200])
            return json.loads(body) if answer.status == 200 else None, answer.headers.get("Date", "")

        leader, date = get("/v1/status/leader", {})
        # The Date header is rounded down to whole seconds, so add half a second.
        ahead_s = round((parsedate_to_datetime(date) - utc_now()).total_seconds() + 0.5)
        voters, _ = get("/v1/status/peers", {})
        if not isinstance(leader, str) or not isinstance(voters, list):
            raise ValueError("the server is not a registry")
        server = replace(server, leader=leader, voters=tuple(map(str, voters)), ahead_s=ahead_s)
        try:
            roots, _ = get("/v1/connect/ca/roots?stale", {})
            domain = roots.get("TrustDomain", "") if isinstance(roots, dict) else ""
            server = replace(server, trust_domain=str(domain))
            server = replace(server, lineages=_read_lineages(server.host, get("/v1/join/cluster", {})[0]))
            if context.verify_mode is ssl.CERT_REQUIRED:
                condition = get("/v1/agent/condition", {"X-Consul-Token": token})[0] or server.condition
                server = replace(server, condition=condition)
        except (OSError, http.client.HTTPException) as error:
            server = replace(server, error=str(error) or "no answer")
        return server
