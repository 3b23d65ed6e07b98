"""`connect/ca/*`: the CA's roots, and leaf certificates for clients that handle TLS themselves."""

from typing import Annotated

from ca.bundle import chain_to_pem, colon_hex, der_to_pem, read_der, serial_bytes
from ca.external_chain import without_root
from weft.answers import operator as answers
from weft.answers.marks import Media
from weft.kernel.timestamps import rfc3339_ms

from ...acl.access import Access
from ...catalog.tables.revocations import WATCH_REVOCATIONS
from ...catalog.tables.roots import WATCH_ROOTS, CaRoot, read_roots
from ...identity.service_leaves import CachedLeaf
from ..catalog.common_parameters import SERVICE
from ..http import parameters
from ..http.blocking import JITTER_DIVISOR, wait_for_change
from ..http.declare import Routes
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import Header
from ..http.parameters import INDEX, WAIT
from ..http.permission import (
    OPEN,
    SERVICE_WRITE,
)
from ..http.respond import Reply
from ..http.route import at_leader, returns_secrets

PEM_TYPE = "application/pem-certificate-chain"
UINT64_MAX = 2**64 - 1

ROUTES = Routes("operator")
_PEM = parameters.boolean("pem", "Answer with the certificates as PEM.")
_LEAF = (SERVICE, INDEX, WAIT, Header("X-Consul-Index"))
_Roots = answers.Roots | Annotated[bytes, Media(PEM_TYPE)]


@ROUTES.add("GET /v1/connect/ca/roots", OPEN, _Roots, _PEM)
def get_roots(reading: ReadRequest) -> ReadResult:
    """List the CA's roots."""
    read = read_roots(reading.state)
    cluster = reading.state.cluster
    own = [row for row in read.rows if cluster and row.trust_domain == cluster.trust_domain]
    if _PEM.of(reading.query):
        pem = chain_to_pem(row.certificate_der for row in own)
        return ReadResult(pem, read.index, read.keys, content_type=PEM_TYPE)
    body: answers.Roots = {
        "ActiveRootID": next((row.id for row in own if row.active), ""),
        "TrustDomain": cluster.trust_domain if cluster else "",
        "Roots": [_render_root(row) for row in own],
    }
    return read_result(read, body)


@ROUTES.add("GET /v1/agent/connect/ca/roots", OPEN, _Roots, _PEM)
def get_roots_at_agent(reading: ReadRequest) -> ReadResult:
    """List the CA's roots at an agent."""
    return get_roots(reading)


def _render_root(row: CaRoot) -> answers.Root:
    return {
        "ID": row.id,
        "Name": row.name,
        "SerialNumber": int(row.serial_number) & UINT64_MAX,  # Go clients decode a uint64
        "SigningKeyID": row.signing_key_id,
        "ExternalTrustDomain": row.trust_domain.partition(".")[0],
        "NotBefore": rfc3339_ms(row.not_before_ms),
        "NotAfter": rfc3339_ms(row.not_after_ms),
        "RootCert": der_to_pem(row.certificate_der),
        "IntermediateCerts": [der_to_pem(der) for der in row.intermediates_der],
        "Active": row.active,
        "PrivateKeyType": row.key_type,
        "PrivateKeyBits": row.key_bits,
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
        **render_external_chain(row),
    }


def render_external_chain(row: CaRoot) -> answers.Chained:
    """Returns the field `ExternalChain`, or no field if the root has no chain."""
    if not row.external_chain_der:
        return {}
    ours = read_der(row.external_chain_der[0])
    top = read_der(row.external_chain_der[-1])
    chain: answers.ExternalChain = {
        "Subject": ours.subject.rfc4514_string(),
        "Issuer": ours.issuer.rfc4514_string(),
        "Root": top.issuer.rfc4514_string(),
        "NotAfter": rfc3339_ms(row.not_after_ms),
        "Certs": [der_to_pem(der) for der in row.external_chain_der],
    }
    return {"ExternalChain": chain}


@ROUTES.add(
    "GET /v1/agent/connect/ca/leaf/{service}", SERVICE_WRITE, answers.Leaf, *_LEAF, at_leader, returns_secrets
)
async def get_leaf(call: Call) -> Reply:
    """Get a service's certificate with its key.

    A blocking query returns when the certificate is renewed or the roots change.
    """
    service = call.require_name("Missing service name")
    parts = call.parts
    after = INDEX.of(call.query)
    leaves = parts.server.leaves
    wait_s = WAIT.of(call.query) * (1 + parts.random() / JITTER_DIVISOR)
    deadline = parts.clock.monotonic() + wait_s
    while True:
        state = parts.log.view()
        cached = await leaves.current(service)
        left_s = deadline - parts.clock.monotonic()
        if not after or cached.index > after or left_s <= 0:
            await leaves.record_holder(cached, call.caller.accessor_id)
            headers = {"X-Consul-Index": str(cached.index), "X-Cache": "MISS", "Cache-Control": "no-store"}
            return call.json(_render_leaf(cached), headers)
        wait_s = min(left_s, leaves.renews_in_s(cached))
        caller = await wait_for_change(call, (WATCH_ROOTS, WATCH_REVOCATIONS), state.index, wait_s)
        caller.require("service", service, Access.WRITE)  # check before the CA issues another key


def _render_leaf(cached: CachedLeaf) -> answers.Leaf:
    issued = cached.leaf.issued
    view: answers.Leaf = {
        "SerialNumber": colon_hex(serial_bytes(issued.serial)),
        "CertPEM": chain_to_pem(cached.leaf.chain_der).decode(),
        "PrivateKeyPEM": cached.key_pem.decode(),
        "Service": cached.service,
        "ServiceURI": cached.leaf.identity.uri,
        "ValidAfter": rfc3339_ms(int(issued.not_before.timestamp() * 1000)),
        "ValidBefore": rfc3339_ms(int(issued.not_after.timestamp() * 1000)),
        "CreateIndex": cached.index,
        "ModifyIndex": cached.index,
    }
    # One list cannot serve both the mesh and outsiders. The cross-signature and the external certificate have
    # the same name, and OpenSSL tries only the first.
    if chain := cached.leaf.external_chain_der:
        count = len(without_root([read_der(der) for der in chain]))
        view["ExternalCertPEM"] = chain_to_pem((issued.leaf_der, *chain[:count])).decode()
    return view
