"""`connect/ca/csr` and `connect/ca/chain`: the mesh's CA under an external root. Consul has neither."""

from collections.abc import Iterator
from typing import Annotated, TypedDict

from cryptography.hazmat.primitives.serialization import Encoding

from ca.bundle import read_der
from ca.certificate_files import read_certificates
from ca.external_chain import chain_warnings
from weft.answers import operator as answers
from weft.answers.marks import NEEDED, Limit
from weft.kernel.timestamps import rfc3339
from weft.protocol.warning_header import warning_header

from ...catalog.state import State
from ...catalog.tables.roots import CaRoot, active_root
from ..http import parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import CONFLICT, WARNS
from ..http.permission import (
    OPERATOR_WRITE,
)
from ..http.respond import Reply
from ..http.route import at_leader
from .certificates import render_external_chain

ROUTES = Routes("operator")
_NEW_KEY = parameters.boolean("new-key", "Discard the pending key, so that earlier requests are void.")


class CaChain(TypedDict):
    Certificates: Annotated[
        str,
        NEEDED,
        Limit(None),
        "PEM, in any order. The signed certificate, and all above it. The root may be missing if an "
        "intermediate CA has signed.",
    ]


@ROUTES.add("POST /v1/connect/ca/csr", OPERATOR_WRITE, answers.CaRequest, _NEW_KEY, at_leader)
async def create_request(call: Call) -> Reply:
    """Get a signing request for an external CA.

    Every request is for the same pending key, until a certificate for that key is installed.
    """
    request = await call.parts.server.external_ca.request(new_key=_NEW_KEY.of(call.query))
    cluster = call.parts.log.view().cluster
    shown: answers.CaRequest = {
        "CSR": request.public_bytes(Encoding.PEM).decode(),
        "Subject": request.subject.rfc4514_string(),
        "TrustDomain": cluster.trust_domain if cluster else "",
    }
    return call.json(shown)


@ROUTES.add("PUT /v1/connect/ca/chain", OPERATOR_WRITE, answers.CaChange, WARNS, CONFLICT, at_leader)
async def install_chain(call: Call, body: CaChain) -> Reply:
    """Install an external CA's chain.

    The certified key signs from now on. The same chain again changes nothing.
    """
    offered = read_certificates(body["Certificates"].encode(errors="replace"), "Certificates")
    before = call.parts.log.view()
    return _render_change(call, before, changed=await call.parts.server.external_ca.install(offered))


@ROUTES.add("DELETE /v1/connect/ca/chain", OPERATOR_WRITE, answers.CaChange, at_leader)
async def remove_chain(call: Call) -> Reply:
    """Go back to a self-signed root.

    Without an external chain, this changes nothing.
    """
    before = call.parts.log.view()
    return _render_change(call, before, changed=await call.parts.server.external_ca.remove())


def restore_warnings(before: State, after: State) -> Iterator[str]:
    """Yields a warning if a snapshot restore has replaced or dropped the CA's external chain."""
    old = active_root(before)
    new = active_root(after)
    if not (old and old.external_chain_der and new) or before.cluster != after.cluster:
        return
    remedy = "install the current one again with `weft ca install-chain`"
    if not new.external_chain_der:
        yield f"the snapshot has no external chain, so new leaves do not verify against its root; {remedy}"
    elif new.external_chain_der != old.external_chain_der:
        yield f"the snapshot has another external chain, which expires at {_end_of(new)}; {remedy}"


def _end_of(root: CaRoot) -> str:
    return rfc3339(root.not_after_ms // 1000)


def _render_change(call: Call, before: State, *, changed: bool) -> Reply:
    root = active_root(call.parts.log.view())
    assert root is not None  # each step has checked that
    warnings = list(chain_warnings([read_der(der) for der in root.external_chain_der]))
    old = active_root(before)
    if old and old.external_chain_der and root.external_chain_der and root.not_after_ms < old.not_after_ms:
        warnings.append(
            f"this chain expires before the one that it replaces, which lasts until {_end_of(old)}; "
            "if you meant to renew, install the newer files"
        )
    body: answers.CaChange = {"Changed": changed, "ActiveRootID": root.id, **render_external_chain(root)}
    return call.json(body, warning_header(warnings))
