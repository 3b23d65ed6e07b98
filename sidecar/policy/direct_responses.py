"""The responses that an ingress gateway gives itself: redirects, fixed ones, and ACME's proofs. Sans-IO."""

import re
from collections.abc import Callable
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

from ..config.ingress import DirectResponse, Redirect
from .local_replies import Response

CHALLENGES = "/.well-known/acme-challenge/"
_TOKEN = re.compile(rb"[A-Za-z0-9_-]{22,256}")  # base64url of at least 128 bits (RFC 8555 section 8.3)
_USUAL_PORTS = {"http": 80, "https": 443}
_URL_MARKS = "%/?:@!$&'()*+,;=[]"


class Answer(NamedTuple):
    """A response that the gateway generates itself, such as a redirect. `kind` labels a metric.

    `respond` builds it from the request's whole path, since a cached head has only a part of the path.
    """

    kind: str
    respond: Callable[[bytes], Response]


class Site(NamedTuple):
    """The scheme, host and port that a request was addressed to. `port` is 0 if its Host names none."""

    scheme: str
    host: str
    port: int


def fixed(kind: str, response: Response) -> Answer:
    return Answer(kind, lambda _path: response)


MISDIRECTED = fixed("misdirected", Response(421))
"""Makes a browser connect again, if it has reused the connection of another host (RFC 9113 section 9.1.1)."""


def from_config(response: DirectResponse) -> Answer:
    fields = ((b"content-type", response.content_type.encode()),) if response.body else ()
    return fixed("direct_response", Response(response.status, fields, response.body.encode()))


def redirect(to: Redirect, site: Site, matched: int) -> Answer:
    """Returns the redirect response that `to` configures, for requests addressed to `site`.

    `matched` is the length of the path's prefix that the route has matched.
    """
    return Answer("redirect", partial(_build_redirect, to, _redirect_origin(to, site), matched))


def reuses_request_host(to: Redirect) -> bool:
    return bool(to.scheme or to.port) and not to.host


def is_at_redirect_target(to: Redirect, site: Site) -> bool:
    if to.scheme != site.scheme or to.path or to.prefix or to.query or to.host not in ("", site.host):
        return False
    usual = _USUAL_PORTS[site.scheme]
    return to.only_replaces_port or (to.port or usual) == (site.port or usual)


def _redirect_origin(to: Redirect, site: Site) -> str:
    if not (to.scheme or to.host or to.port):
        return ""
    scheme = to.scheme or site.scheme
    port = to.port or (0 if to.scheme else site.port)
    if port == _USUAL_PORTS[scheme] or (to.only_replaces_port and site.port in (0, 80)):
        port = 0
    return f"{scheme}://{to.host or site.host}" + (f":{port}" if port else "")


def _build_redirect(to: Redirect, origin: str, matched: int, target: bytes) -> Response:
    path, question, query = target.partition(b"?")
    if to.query:
        question = b""
        query = to.query.encode() if to.query != "?" else b""
    if to.path:
        path = to.path.encode()
    elif to.prefix:
        has_slash = path[:matched].endswith(b"/") and path[matched:]
        rest = path[matched - 1 :] if has_slash else path[matched:]
        path = (to.prefix.removesuffix("/") if rest.startswith(b"/") else to.prefix).encode() + rest
    # A browser reads `//evil.example` as another host, and `*` would lengthen ours.
    rooted = path.removeprefix(b"/") if origin else path.lstrip(b"/")
    location = origin + "/" + quote(rooted + question + query, safe=_URL_MARKS)
    return Response(to.status, ((b"location", location.encode()),))


def acme_challenge(thumbprint: str) -> Answer:
    """Returns the responder for ACME HTTP-01 challenges of the account with the key `thumbprint`.

    It answers any well-formed token, so that no replica has to learn the tokens of an order first. Only the
    holder of the account's key can use the response.
    """

    def respond(path: bytes) -> Response:
        token = path[len(CHALLENGES) :]
        if not _TOKEN.fullmatch(token):
            return Response(404)
        return Response(
            200, ((b"content-type", b"application/octet-stream"),), b"%b.%b" % (token, thumbprint.encode())
        )

    return Answer("acme_challenge", respond)
