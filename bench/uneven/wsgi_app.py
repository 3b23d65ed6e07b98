"""For gunicorn, as `bench.uneven.wsgi_app:create(SLOWNESS)`. A request holds its worker for `?us=N`."""

import time
from collections.abc import Iterable
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment


def create(slowness: int) -> WSGIApplication:
    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        time.sleep(slowness * int(environ["QUERY_STRING"].removeprefix("us=")) / 1e6)
        start_response("200 OK", [("Content-Length", "0")])
        return []

    return application
