"""`/ui/*`: the files of the web UI. They hold no data, so they need no token."""

from aiohttp import web

from weft.kernel.blocking import on_disk

from ...ui import files
from ..http.errors import MethodNotAllowed, NotFound

CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; "
    "base-uri 'none'; form-action 'self'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
_HEADERS = {
    "Cache-Control": "no-cache",  # the browser revalidates, so it sees an upgrade at once
    "Content-Security-Policy": CONTENT_SECURITY_POLICY,
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "Vary": "Accept-Encoding",
    "X-Content-Type-Options": "nosniff",
}
_METHODS = ("GET", "HEAD")
OIDC_CALLBACK_PATH = "/ui/oidc/callback"  # as in Consul


async def serve(request: web.BaseRequest) -> web.Response:
    if request.method not in _METHODS:
        raise MethodNotAllowed(request.method, _METHODS)
    if not request.path.startswith("/ui/"):
        return redirect(request, "ui/")
    if request.path == OIDC_CALLBACK_PATH:
        # The page gets code and state as a fragment, which a browser sends in no request and no Referer.
        target = f"../#oidc?{request.rel_url.raw_query_string}"
        return web.Response(status=302, headers={"Location": target, "Cache-Control": "no-store"})
    file = await on_disk(files.FOLDER, files.find, request.path.removeprefix("/ui/"))
    if file is None:
        raise NotFound("The web UI has no such page: start at /ui/\n")
    # The ETag is weak, because the plain and the gzipped response share it.
    headers = {**_HEADERS, "ETag": f'W/"{file.digest}"'}
    if any(tag.value in (file.digest, "*") for tag in request.if_none_match or ()):
        return web.Response(status=304, headers=headers)
    headers["Content-Type"] = file.content_type
    if "gzip" in request.headers.get("Accept-Encoding", "").lower():
        return web.Response(body=file.gzipped, headers={**headers, "Content-Encoding": "gzip"})
    return web.Response(body=file.plain, headers=headers)


def redirect(request: web.BaseRequest, path: str) -> web.Response:
    """Redirects with the same query string. `path` is relative, so it works under a proxy's prefix."""
    query = request.rel_url.raw_query_string
    return web.Response(status=302, headers={"Location": f"{path}?{query}" if query else path})
