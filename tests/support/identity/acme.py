"""Certificates with chosen dates, an ACME authority in this process, and a gateway that uses both."""

import asyncio
import json
import os
import ssl
import time
from base64 import urlsafe_b64decode
from datetime import UTC, datetime

from aiohttp import web
from aiohttp.test_utils import RawTestServer
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from registry.catalog.tables.acme_orders import get_order
from tests.support.data_plane.ingress import answering, gateway, listener, pair_for, route
from tests.support.identity.pki import private_pem
from tests.support.processes import free_port
from weft.identity.tls import https_server_context
from weft_cli.program import run

DAY_S = 86400
ACME = "acme-certificate"
_ISSUER = ec.generate_private_key(ec.SECP256R1())


def chain_for(*hosts, days=(0, 90), now=None, key=None, serial=None, issuer_id=b"issuer"):
    """`days` are its start and its end, counted from `now`."""
    now, name = time.time() if now is None else now, x509.Name.from_rfc4514_string("CN=test")
    start, end = (datetime.fromtimestamp(now + it * DAY_S, UTC) for it in days)
    serial = serial or x509.random_serial_number()
    subject = x509.Name.from_rfc4514_string(f"CN={serial:x}")
    draft = x509.CertificateBuilder(name, subject, key or _ISSUER.public_key(), serial, start, end)
    draft = draft.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, hosts)), False)
    draft = draft.add_extension(x509.AuthorityKeyIdentifier(issuer_id, None, None), False)
    return draft.sign(_ISSUER, hashes.SHA256()).public_bytes(Encoding.PEM).decode()


def inline(name, *hosts, days=(-1, 90)):
    key = ec.generate_private_key(ec.SECP256R1())
    pair = {
        "Certificate": chain_for(*hosts, days=days, key=key.public_key()),
        "PrivateKey": private_pem(key).decode(),
    }
    return {"Kind": "inline-certificate", "Name": name, **pair}


def ordered(name, *hosts, port=1, **more):
    authority = {"Directory": f"https://127.0.0.1:{port}/dir", "CACertificates": pair_for("ca")[0].decode()}
    return {"Kind": ACME, "Name": name, "Hostnames": hosts, "AcceptTerms": True, **authority, **more}


def naming(port, *names, **more):
    """A listener. A name that begins with `old` is that of an inline certificate."""
    refs = [{"Name": it} if it.startswith("old") else {"Kind": ACME, "Name": it} for it in names]
    return listener(port, **{"Name": f"tls-{port}", "TLS": {"Certificates": refs}, **more})


def site(*hosts):
    return route(answering("/", DirectResponse={"Body": "hello"}), Hostnames=hosts)


async def presented(port, host):
    """The certificate that a client gets, unverified."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname=host)
    der = writer.get_extra_info("ssl_object").getpeercert(True)
    writer.transport.abort()
    await asyncio.sleep(0)
    return ssl.DER_cert_to_PEM_cert(der)


class AcmeGateway:
    """An `Edge` with a plain port and the TLS port `port`."""

    def __init__(self, edge):
        self.edge, self.port = edge, free_port()

    def gateway(self, *names):
        return gateway(listener(self.edge.port), naming(self.port, *names))

    def row(self, name):
        return get_order(self.edge.client.registry.log.view(), name)

    async def presented(self, host):
        await self.edge.write()
        return await presented(self.port, host)

    async def weft(self, *words):
        return await asyncio.to_thread(run, [*words, "--http-addr", self.edge.client.url("")])


class Authority:
    """Its authorisations are valid already. `refuse` may answer a new order, and `advise` gives the
    renewal information, if it is set."""

    def __init__(self):
        self.orders, self.asked, self.chain = [], [], ""
        self.refuse, self.advise = lambda _order: None, None

    async def start(self, stack):
        server = RawTestServer(self._handle)
        await server.start_server(ssl=https_server_context(*pair_for("ca")))
        stack.push_async_callback(server.close)
        self.port, self._url = server.port, f"https://127.0.0.1:{server.port}/"

    async def _handle(self, request):
        response = await self._answer(request)
        response.headers.update({"Replay-Nonce": os.urandom(8).hex(), "Location": f"{self._url}order"})
        return response

    async def _answer(self, request):
        if request.path.startswith("/renewalInfo/"):
            self.asked.append(request.path.rpartition("/")[2])
            return self.advise()
        if request.method != "POST":
            names = "newNonce", "newAccount", "newOrder", *["renewalInfo"] * bool(self.advise)
            return web.json_response({it: self._url + it for it in names})
        sent = json.loads(urlsafe_b64decode((await request.json())["payload"] + "==") or "{}")
        order = {"status": "valid", "authorizations": [], "finalize": f"{self._url}finalize"}
        if request.path == "/newOrder":
            self.orders.append({"hosts": sorted(it["value"] for it in sent.pop("identifiers")), **sent})
            if (refusal := self.refuse(self.orders[-1])) is not None:
                return refusal
        elif request.path == "/finalize":
            key = x509.load_der_x509_csr(urlsafe_b64decode(sent["csr"] + "==")).public_key()
            self.chain = chain_for(*self.orders[-1]["hosts"], key=key)
        elif request.path == "/chain":
            return web.Response(text=self.chain)
        return web.json_response(order | {"certificate": f"{self._url}chain"})


def problem(status, code, headers=None, **more):
    body = {"type": f"urn:ietf:params:acme:error:{code}", **more}
    return web.json_response(body, status=status, headers=headers)
