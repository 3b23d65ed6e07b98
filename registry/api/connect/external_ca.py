"""`connect/ca/csr` and `connect/ca/chain`: the mesh's CA under an external root. Consul has neither."""

from cryptography.hazmat.primitives.serialization import Encoding

from ca.bundle import read_der
from ca.certificate_files import read_certificates
from ca.errors import ChainRefused
from ca.external_chain import chain_warnings
from weft.kernel.warning_header import warning_header

from ...catalog.tables.roots import active_root
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.respond import Reply
from .certificates import render_external_chain


async def create_request(call: Call) -> Reply:
    request = await call.parts.server.external_ca.request(new_key=call.query.boolean("new-key"))
    cluster = call.parts.log.view().cluster
    return call.json(
        {
            "CSR": request.public_bytes(Encoding.PEM).decode(),
            "Subject": request.subject.rfc4514_string(),
            "TrustDomain": cluster.trust_domain if cluster else "",
        }
    )


async def install_chain(call: Call) -> Reply:
    text = call.parse_body(lambda fields: fields.text("Certificates"))
    try:
        offered = read_certificates(text.encode(errors="replace"))
    except ChainRefused as error:
        raise BadRequest(f"Certificates: {error}") from error
    return _render_change(call, changed=await call.parts.server.external_ca.install(offered))


async def remove_chain(call: Call) -> Reply:
    return _render_change(call, changed=await call.parts.server.external_ca.remove())


def _render_change(call: Call, *, changed: bool) -> Reply:
    root = active_root(call.parts.log.view())
    assert root is not None  # each step has checked that
    warnings = list(chain_warnings([read_der(it) for it in root.external_chain_der]))
    body = {"Changed": changed, "ActiveRootID": root.id, **render_external_chain(root)}
    return call.json(body, warning_header(warnings))
