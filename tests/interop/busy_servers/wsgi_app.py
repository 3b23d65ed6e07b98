"""For gunicorn, as `wsgi_app:create(PORT, WORK_MS)`. Any request holds its worker, and gets the port."""

import time


def create(port, work_ms):
    body = str(port).encode()

    def application(_environ, start_response):
        time.sleep(work_ms / 1000)
        start_response("200 OK", [("Content-Length", str(len(body)))])
        return [body]

    return application
